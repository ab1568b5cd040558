package verify

import (
	"slices"
	"strings"
)

// SharedMountsHint is the fix for a node whose mounts are private.
const SharedMountsHint = "`mount --make-rshared /` on the node, and make it permanent with a systemd unit that runs it before kubelet"

// IsPrivateMountError reports whether a container runtime's message means that a container cannot
// start because the node's mounts are private. containerd and CRI-O use the same wording:
// HostToContainer needs "a shared or slave mount", Bidirectional "a shared mount".
func IsPrivateMountError(message string) bool {
	return strings.Contains(message, "is not a shared mount") || strings.Contains(message, "is not a shared or slave mount")
}

// isPermanentImageError reports whether a waiting reason means that kubelet will never pull the
// image.
func isPermanentImageError(reason string) bool {
	return slices.Contains([]string{"ErrImageNeverPull", "InvalidImageName"}, reason)
}
