# What tools/agent-image and tools/root-image share. They source it in the top directory of the checkout.
# shellcheck shell=bash

# Use the commit time: the current time would change the digest.
epoch=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || echo 0)}

# host_go runs Go for this machine, also where GOOS or GOARCH name another.
host_go() {
	local go=${GO:-go}
	GOOS=$("$go" env GOHOSTOS) GOARCH=$("$go" env GOHOSTARCH) "$go" "$@"
}

# pack_layer DIRECTORY OUT [TAR_OPTION...] writes a layer that depends neither on who builds it nor on when.
pack_layer() (
	cd "$1" || exit
	shopt -s dotglob
	LC_ALL=C
	tar -cf "$2" --sort=name --mtime="@$epoch" --owner=0 --group=0 --numeric-owner "${@:3}" -- *
)

# assemble_image ARCH NAME:TAG OUT CONFIG LAYER... writes the image. The paths of the layers are absolute.
assemble_image() {
	VERSION=${VERSION:-$(git describe --tags --always --dirty 2>/dev/null || echo unknown)} \
	REVISION=$(git rev-parse HEAD 2>/dev/null || echo unknown) \
		host_go -C tools run ./image -arch "$1" -t "$2" -o "$(realpath -m "$3")" -config "$PWD/$4" -epoch "$epoch" "${@:5}"
}
