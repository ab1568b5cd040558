package grant

import "slices"

// Kind is the type of a mount, as the annotations spell it. It determines the format of the source and
// the [Delivery]. Show users its [Kind.Name] instead.
type Kind string

// The kinds, in the order of Kinds.
const (
	KindPlain        Kind = ""
	KindHome         Kind = "files"
	KindSharedFolder Kind = "shared-folder"
	KindNFS          Kind = "nfs"
	KindGit          Kind = "git"
	KindBucket       Kind = "cloud-storage"
	KindBridge       Kind = "local-bridge"
	KindSecret       Kind = "secret"
	KindEmpty        Kind = "empty"
	KindVolume       Kind = "volume"
	KindImage        Kind = "image"
)

// Delivery is the mechanism that the agent uses to create a mount. Several kinds can share one.
type Delivery string

const (
	// DeliveryBind bind-mounts a directory of a filesystem that is already mounted on the node.
	DeliveryBind Delivery = "bind"
	// DeliveryFilesystem mounts an NFS export with the kernel's client.
	DeliveryFilesystem Delivery = "filesystem"
	// DeliveryProcess runs a userspace filesystem for the lifetime of the mount.
	DeliveryProcess Delivery = "process"
	// DeliveryMaterialize first downloads the content to the node, then mounts it read-only.
	DeliveryMaterialize Delivery = "materialize"
	// DeliveryMemory writes the content to a tmpfs, and keeps it up to date.
	DeliveryMemory Delivery = "memory"
	// DeliveryOverlay mounts an overlayfs whose upper directory is on the node's disk. Every mount with the mode
	// CopyOnWrite uses this delivery, whatever its kind.
	DeliveryOverlay Delivery = "overlay"
	// DeliveryHolder mounts a volume that kubelet has mounted for a holder: a small Pod that the
	// controller creates on the same node.
	DeliveryHolder Delivery = "holder"
)

// KindInfo describes a Kind.
type KindInfo struct {
	// Kind is the value in the annotations.
	Kind Kind
	// Name is the name that users see: the field that selects this kind in a MountBinding's mount. [KindPlain] has no
	// member of its own, and shares the name of [KindSharedFolder].
	Name     string
	Delivery Delivery

	Summary    string // a short description, as a phrase
	SourceForm string // the format of a source, as a phrase

	CreatesSource    bool   // a missing source directory is created
	ReadOnly         bool   // the mode ReadWrite is mounted read-only
	CopyOnWrite      bool   // allows the mode CopyOnWrite, because its content does not change
	Snapshots        bool   // it can be the base of a workspace, and so of a snapshot
	Shared           bool   // used by many users, so the default mode is read-only
	ChartValue       string // the chart value that enables the kind: a bool, or the name of the shared volume's claim
	NeedsCredentials bool   // the agent must be allowed to read Secrets

	// source cleans a source of this kind. A problem completes a sentence that starts with the
	// source.
	source func(text string) (cleaned, problem string)
	// keepsSpaces means that white space at either end of a cleaned source is significant.
	keepsSpaces bool
}

// sharedVolumeValue is the chart value that names the shared volume.
const sharedVolumeValue = "sharedVolume.claimName"

// CopyOnWriteValue is the chart value that enables the mode [CopyOnWrite], and with it [KindEmpty].
const CopyOnWriteValue = "copyOnWrite.enabled"

// StoreValues names the two chart values that can configure the store for workspaces and snapshots.
const StoreValues = "store.url or " + sharedVolumeValue

// Kinds returns a description of every Kind. The caller owns the returned slice.
func Kinds() []KindInfo { return slices.Concat(sharedVolumeKinds(), otherKinds(), holderKinds()) }

func sharedVolumeKinds() []KindInfo {
	return []KindInfo{
		{
			Kind: KindPlain, Name: "sharedFolder", Delivery: DeliveryBind,
			Summary:    "an existing directory of the shared volume",
			SourceForm: "path beneath the shared volume",
			ChartValue: sharedVolumeValue,
			source:     relativeSource, keepsSpaces: true,
		},
		{
			Kind: KindHome, Name: "home", Delivery: DeliveryBind,
			Summary:       "the home folder of a person, team or organization",
			SourceForm:    "path beneath the shared volume",
			CreatesSource: true,
			ChartValue:    sharedVolumeValue,
			source:        relativeSource, keepsSpaces: true,
		},
		{
			Kind: KindSharedFolder, Name: "sharedFolder", Delivery: DeliveryBind,
			Summary:    "a dataset that an administrator put on the shared volume",
			SourceForm: "path beneath the shared volume",
			Shared:     true, CopyOnWrite: true,
			ChartValue: sharedVolumeValue,
			source:     relativeSource, keepsSpaces: true,
		},
	}
}

func otherKinds() []KindInfo {
	return []KindInfo{
		{
			Kind: KindNFS, Name: "nfs", Delivery: DeliveryFilesystem,
			Summary:    "an NFS export other than the shared volume",
			SourceForm: "host:/export",
			ChartValue: "kinds.nfs.enabled",
			source:     nfsSource,
		},
		{
			Kind: KindGit, Name: "git", Delivery: DeliveryMaterialize,
			Summary:    "a repository at a pinned commit",
			SourceForm: "https://host/path, ssh://user@host/path or user@host:path, with the full commit id as revision",
			ReadOnly:   true, CopyOnWrite: true, Snapshots: true,
			ChartValue: "kinds.git.enabled",
			source:     gitSource,
		},
		{
			Kind: KindBucket, Name: "bucket", Delivery: DeliveryProcess,
			Summary:    "a bucket of an object store, or a prefix in it",
			SourceForm: "bucket or bucket/prefix",
			ChartValue: "kinds.bucket.enabled", NeedsCredentials: true,
			source: bucketSource, keepsSpaces: true,
		},
		{
			Kind: KindBridge, Name: "bridge", Delivery: DeliveryProcess,
			Summary:    "a folder on a person's own computer",
			SourceForm: "bridge uid",
			ChartValue: "kinds.bridge.enabled", NeedsCredentials: true,
			source: bridgeSource,
		},
		{
			Kind: KindSecret, Name: "secret", Delivery: DeliveryMemory,
			Summary:    "the keys of a Secret, as files in memory",
			SourceForm: "name of the Secret",
			ReadOnly:   true,
			ChartValue: "kinds.secret.enabled", NeedsCredentials: true,
			source: secretSource,
		},
		{
			Kind: KindEmpty, Name: "empty", Delivery: DeliveryOverlay,
			Summary:     "an empty directory of limited size on the node's disk",
			SourceForm:  "none",
			CopyOnWrite: true, Snapshots: true,
			ChartValue: CopyOnWriteValue,
			source:     noSource,
		},
	}
}

func holderKinds() []KindInfo {
	return []KindInfo{
		{
			Kind: KindVolume, Name: "persistentVolumeClaim", Delivery: DeliveryHolder,
			Summary:    "a PersistentVolumeClaim of the Pod's namespace, or a directory in it",
			SourceForm: "claim or claim/path",
			ChartValue: VolumesValue,
			source:     volumeSource, keepsSpaces: true,
		},
		{
			Kind: KindImage, Name: "image", Delivery: DeliveryHolder,
			Summary:    "the files of an OCI image",
			SourceForm: "[registry/]repository[:tag][@sha256:digest]",
			ReadOnly:   true, CopyOnWrite: true, Snapshots: true,
			ChartValue: ImagesValue,
			source:     imageSource,
		},
	}
}

// OnSharedVolume reports whether sources of this kind are directories of the shared volume.
func (i KindInfo) OnSharedVolume() bool { return i.Delivery == DeliveryBind }

// DefaultMode returns the mode that tools should grant if the user did not specify one.
func (i KindInfo) DefaultMode() Mode {
	switch {
	case i.Kind == KindEmpty:
		return CopyOnWrite
	case i.ReadOnly || i.Shared:
		return ReadOnly
	}
	return ReadWrite
}

// UnsupportedCode returns the code that the agent reports if this kind is not enabled.
func (i KindInfo) UnsupportedCode() Code {
	if i.Delivery == DeliveryProcess {
		return CodeProcessUnsupported
	}
	return CodeUnsupportedKind
}

// HelmSetting returns the argument of Helm's --set that enables the kind.
func (i KindInfo) HelmSetting() string {
	if i.OnSharedVolume() {
		return i.ChartValue + "=CLAIM"
	}
	return i.ChartValue + "=true"
}

// kinds is built once, because validating an entry looks its kind up several times.
var kinds = Kinds()

// Info returns the description of k, or false if k is unknown.
func (k Kind) Info() (KindInfo, bool) {
	for _, info := range kinds {
		if info.Kind == k {
			return info, true
		}
	}
	return KindInfo{}, false
}

// Name returns the name of k in the API, such as "home" for [KindHome]. An unknown kind is returned as it is.
func (k Kind) Name() string {
	info, known := k.Info()
	if !known {
		return string(k)
	}
	return info.Name
}

// ParseKind returns the kind that a user means by name, or false if there is none. It accepts the API's names,
// such as "home", and those of the annotations, such as "files".
func ParseKind(name string) (Kind, bool) {
	for _, info := range kinds {
		if info.Kind != KindPlain && info.Name == name {
			return info.Kind, true
		}
	}
	_, known := Kind(name).Info()
	return Kind(name), known
}
