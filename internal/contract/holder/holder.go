// Package holder defines the contract between the controller, which creates holders, and the agent, which
// mounts from them.
//
// A holder is a small Pod on the node and in the namespace of the Pods that it serves, its tenants. kubelet mounts one
// PersistentVolumeClaim or image volume in it, and the agent clones that mount. Kubernetes keeps the volume only while
// the holder runs, so a deleted holder does not exit while the agent pins it: see [Script].
// docs/design/mounts.md#holders gives the reasons for this design.
package holder

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/plan"
)

// The metadata of a holder. Admission reserves the name prefix for the controller.
const (
	NamePrefix = "node-mounts-holder-"
	// Label has the ID of the holder's Key.
	Label = "mounts.datalayer.io/holder"
	// UserLabel has the ID of the user for whom the holder was created, if any.
	UserLabel = "mounts.datalayer.io/holder-user"
	// PodLabel has the UID of the Pod for which it was created.
	PodLabel = "mounts.datalayer.io/holder-pod"
	// TenantAnnotation has the UID of the only Pod that may use the holder of a ReadWriteOncePod claim, or NoTenant.
	TenantAnnotation = "mounts.datalayer.io/holder-tenant"
	// NoTenant marks a holder that exists only to make the scheduler bind its claim. The controller replaces it once
	// it has checked the claim's volume.
	NoTenant = "none"
	// DigestAnnotation is the digest to which the holder's tag has resolved. The agent writes it at the first mount, and
	// the holder then also serves the grants of that digest.
	DigestAnnotation = "mounts.datalayer.io/holder-digest"
	// TagExpiredAnnotation is "true" once the holder serves only the grants of its digest. The controller writes it when it
	// would otherwise delete the holder as idle, so that the next grant of the tag asks the registry again.
	TagExpiredAnnotation = "mounts.datalayer.io/holder-tag-expired"
)

// The spec of a holder.
const (
	Container = "holder"
	Volume    = "source"
	MountPath = "/source"
	// PinDir is the directory in which the agent creates a file while a mount comes from the holder.
	PinDir = "/dev/shm/pins"

	// Script is the holder's program, for /bin/sh -c. After SIGTERM it exits as soon as it can remove PinDir.
	// rmdir(2) fails while the directory has a pin, and no pin can be created afterwards, so the two cannot race.
	//
	// The Pod must set shareProcessNamespace: process 1 would ignore a SIGTERM that arrives before the trap.
	Script = `trap 'while [ -d ` + PinDir + ` ] && ! rmdir ` + PinDir + ` 2>/dev/null; do sleep 0.5; done; exit 0' TERM
mkdir ` + PinDir + `
while :; do sleep 86400 & wait; done`
)

// Key identifies the holders that are interchangeable. A holder has its tenants' service account and pull
// Secrets, so that a CSI driver or a registry authorizes it as it would them.
type Key struct {
	Namespace, Node, ServiceAccount string
	// Kind is grant.KindVolume or grant.KindImage, and Name is the claim or the complete image reference.
	Kind grant.Kind
	Name string
	// PullSecrets are the names of the tenants' imagePullSecrets, sorted and separated by commas. They are
	// empty for a claim.
	PullSecrets string
}

// KeyFor returns the key of the holder that a Pod needs for a cleaned source, or false if its kind has no holders.
func KeyFor(pod plan.Pod, kind grant.Kind, source string) (Key, bool) {
	key := Key{Namespace: pod.Namespace, Node: pod.Node, ServiceAccount: pod.ServiceAccount, Kind: kind, Name: source}
	switch kind {
	case grant.KindVolume:
		key.Name, _ = grant.SplitVolume(source)
	case grant.KindImage:
		path, version := grant.SplitImage(source)
		key.Name = strings.TrimSuffix(strings.Join(path, "/")+version, ":latest")
		key.PullSecrets = strings.Join(slices.Compact(slices.Sorted(slices.Values(pod.PullSecrets))), ",")
	default:
		return Key{}, false
	}
	return key, true
}

// ID returns 32 hex digits that identify the key.
func (k Key) ID() string {
	encoded, _ := json.Marshal([]string{k.Namespace, k.Node, k.ServiceAccount, k.Source(), k.PullSecrets}) // cannot fail
	digest := sha256.Sum256(encoded)
	return hex.EncodeToString(digest[:16])
}

// Source returns "volume/CLAIM" or "image/REFERENCE". It omits a registry's default port, so that both spellings share
// a holder. Name keeps the port, because kubelet needs it to find the credentials.
func (k Key) Source() string { return string(k.Kind) + "/" + strings.Replace(k.Name, ":443/", "/", 1) }

// Pod holds the fields of a holder that the agent uses.
type Pod struct {
	UID, Name string
	Created   time.Time
	// KeyID is the value of Label, and Tenant that of TenantAnnotation.
	KeyID, Tenant string
	// Source is what the spec mounts at MountPath, in the format of Key.Source.
	Source string
	// MayBeCached is true for an image that kubelet may take from the node without asking its registry.
	MayBeCached bool
	// ContainerID is the ID of Container without the runtime's scheme, or "" if it is not running.
	ContainerID string
	// Digest is "sha256:HEX" of the image volume, or "" if kubelet does not report it.
	Digest string
	// TagDigest is the value of DigestAnnotation. It only selects a holder: the agent checks the volume's own digest.
	TagDigest string
	// TagExpired is the value of TagExpiredAnnotation.
	TagExpired bool
	// Ending is true if the Pod has been deleted or has finished.
	Ending bool
}

// Ref identifies the holder that a mount comes from. It is the zero value for other mounts.
type Ref struct {
	// ID is "POD-UID.CONTAINER-ID", which is never reused.
	ID   string `json:"id"`
	Name string `json:"name"`
	// Digest is "sha256:HEX" of an image, or "" if the node does not reveal it.
	Digest string `json:"digest,omitempty"`
}

// Serves reports whether the holder may be used, now or once it runs, for new mounts of a Pod with this key.
func (p Pod) Serves(key Key, tenantUID string) bool {
	matchesKey := p.KeyID == key.ID() && p.Source == key.Source() && !p.TagExpired
	allowsTenant := p.Tenant == "" || p.Tenant == tenantUID
	mountsSource := matchesKey || p.resolvedTo(key)
	return !p.Ending && mountsSource && allowsTenant
}

// resolvedTo reports whether key names the digest of the holder's tag, and equals the holder's key in all other respects.
func (p Pod) resolvedTo(key Key) bool {
	ofTag := key
	_, ofTag.Name, _ = strings.Cut(p.Source, "/")
	return p.TagDigest != "" && p.DigestSource() == key.Source() && p.KeyID == ofTag.ID()
}

// DigestSource returns the Key.Source that names the holder's image by its digest. It returns "" for a claim, and for a
// tag whose digest has not been reported.
func (p Pod) DigestSource() string {
	reference, isImage := strings.CutPrefix(p.Source, string(grant.KindImage)+"/")
	digest := cmp.Or(grant.ImageDigest(reference), p.TagDigest)
	if !isImage || digest == "" {
		return ""
	}
	return Key{Kind: grant.KindImage, Name: grant.PinImage(reference, digest)}.Source()
}

// ByPreference sorts the holders that serve a digest: the digest's own holder, and then those of tags, oldest first. The
// agent mounts from the first that runs, and the controller keeps that one. Only a tag's holder has a TagDigest, and
// an empty one sorts first.
func ByPreference(a, b Pod) int {
	return cmp.Or(cmp.Compare(a.TagDigest, b.TagDigest), a.Created.Compare(b.Created), cmp.Compare(a.Name, b.Name))
}
