# The image with all Node Mounts binaries. `make image` builds the same image without
# Docker, from image/config.json; a test in tools/image keeps the last stage in sync with it.
#
# For both architectures:
#   docker buildx build --platform linux/amd64,linux/arm64 -t REGISTRY/node-mounts:TAG --push .
#
# `--target root` builds the root image instead, REGISTRY/node-mounts-root. `make root-image`
# builds that from image/root.json, and the same test keeps the two in sync.

ARG GO_VERSION=1.26

FROM --platform=$BUILDPLATFORM golang:${GO_VERSION}-bookworm AS build
WORKDIR /src
COPY go.mod go.sum ./
COPY runners/s3/go.mod runners/s3/go.sum runners/s3/
RUN go mod download && go -C runners/s3 mod download
COPY . .
ARG TARGETARCH
RUN --mount=type=cache,target=/root/.cache/go-build \
    make binaries ARCH="$TARGETARCH" && mv "bin/linux-$TARGETARCH" /out

# This runs on the build platform, so it cannot use the binary in /out.
FROM build AS root-layout
RUN --mount=type=cache,target=/root/.cache/go-build \
    CGO_ENABLED=0 go run ./cmd/node-mounts-sandbox root lay-out /layout && \
    install -m 0755 /out/node-mounts-sandbox /layout/.node-mounts/bin/

FROM scratch AS root
COPY --from=root-layout /layout/ /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/.node-mounts/bin
ENV HOME=/root
ENV NODE_MOUNTS_ROOT=/mnt/datalayer/rootfs
ARG VERSION=unknown
ARG REVISION=unknown
LABEL org.opencontainers.image.description="Makes a mount the root filesystem of a container that is already running"
LABEL org.opencontainers.image.licenses="Apache-2.0"
LABEL org.opencontainers.image.revision="${REVISION}"
LABEL org.opencontainers.image.source="https://github.com/datalayer/node-mounts"
LABEL org.opencontainers.image.title="Node Mounts root image"
LABEL org.opencontainers.image.version="${VERSION}"
ENTRYPOINT ["node-mounts-sandbox", "root", "start", "--"]

# Mountpoint for Amazon S3 and its libfuse2, if MOUNT_S3_VERSION is set; otherwise /out
# is empty. A missing or wrong checksum fails the build.
FROM debian:bookworm-slim AS mount-s3
ARG TARGETARCH
ARG MOUNT_S3_VERSION
ARG MOUNT_S3_SHA256_AMD64
ARG MOUNT_S3_SHA256_ARM64
RUN --mount=type=bind,source=image,target=/tmp/image /tmp/image/mount-s3 /out

FROM debian:bookworm-slim
RUN --mount=type=bind,source=image,target=/tmp/image /tmp/image/install
COPY --from=mount-s3 /out/ /
COPY --from=build --chmod=0755 /out/ /usr/local/bin/
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
ARG VERSION=unknown
ARG REVISION=unknown
LABEL org.opencontainers.image.description="Puts folders into Kubernetes Pods that are already running, and takes them away again"
LABEL org.opencontainers.image.licenses="Apache-2.0"
LABEL org.opencontainers.image.revision="${REVISION}"
LABEL org.opencontainers.image.source="https://github.com/datalayer/node-mounts"
LABEL org.opencontainers.image.title="Node Mounts"
LABEL org.opencontainers.image.version="${VERSION}"
ENTRYPOINT ["/usr/local/bin/node-mounts-agent"]
