package grant

// Kind says what a mount is. It decides how the source is read and how the mount
// is delivered.
type Kind string

// The kinds, in the order of Kinds.
const (
	KindPlain        Kind = ""
	KindFiles        Kind = "files"
	KindSharedFolder Kind = "shared-folder"
	KindNFS          Kind = "nfs"
	KindGit          Kind = "git"
	KindCloudStorage Kind = "cloud-storage"
	KindLocalBridge  Kind = "local-bridge"
)

// Delivery says what the agent does to produce a mount. Several kinds share one.
type Delivery string

const (
	// DeliveryBind binds a folder that is already on a filesystem of the node.
	DeliveryBind Delivery = "bind"
	// DeliveryFilesystem has the kernel mount an NFS export; no process stays.
	DeliveryFilesystem Delivery = "filesystem"
	// DeliveryProcess runs a userspace filesystem for as long as the mount stands.
	DeliveryProcess Delivery = "process"
	// DeliveryMaterialize produces the content on the node first, then binds it.
	DeliveryMaterialize Delivery = "materialize"
)

// KindInfo is one row of the kind table.
type KindInfo struct {
	Kind     Kind
	Delivery Delivery

	Summary    string // what it is, in one phrase
	SourceForm string // how a source is written, in one phrase

	CreatesSource    bool   // a missing folder is made
	ReadOnly         bool   // always mounted read-only, whatever the grant says
	Shared           bool   // many people use it, so that a change by mistake is one for all
	ChartValue       string // chart value that turns the kind on: true, or the name of the claim
	NeedsCredentials bool   // needs an agent that reads Secrets

	// source cleans a source of this kind, or returns what is wrong with it as
	// the second half of a sentence that starts with the source.
	source func(text string) (cleaned, problem string)
	// keepsSpaces: white space at the ends of a cleaned source belongs to it.
	keepsSpaces bool
}

// claimValue is the chart value that names the shared claim.
const claimValue = "nodeMountGateway.sharedFilesystemClaim"

// Kinds returns the kind table: every kind, each once. The caller owns the
// returned slice.
func Kinds() []KindInfo {
	return []KindInfo{
		{
			Kind: KindPlain, Delivery: DeliveryBind,
			Summary:    "a folder of the claim, bound as it is",
			SourceForm: "path beneath the claim",
			ChartValue: claimValue,
			source:     relativeSource, keepsSpaces: true,
		},
		{
			Kind: KindFiles, Delivery: DeliveryBind,
			Summary:       "the home folder of a person, team or organization",
			SourceForm:    "path beneath the claim",
			CreatesSource: true,
			ChartValue:    claimValue,
			source:        relativeSource, keepsSpaces: true,
		},
		{
			Kind: KindSharedFolder, Delivery: DeliveryBind,
			Summary:    "a dataset that an administrator put on the claim",
			SourceForm: "path beneath the claim",
			Shared:     true,
			ChartValue: claimValue,
			source:     relativeSource, keepsSpaces: true,
		},
		{
			Kind: KindNFS, Delivery: DeliveryFilesystem,
			Summary:    "an NFS export other than the claim",
			SourceForm: "host:/export",
			ChartValue: "nodeMountGateway.nfs",
			source:     nfsSource,
		},
		{
			Kind: KindGit, Delivery: DeliveryMaterialize,
			Summary:    "a repository at a pinned commit",
			SourceForm: "https://host/path, ssh://git@host/path or git@host:path, with the full commit id as revision",
			ReadOnly:   true,
			ChartValue: "nodeMountGateway.repositories",
			source:     gitSource,
		},
		{
			Kind: KindCloudStorage, Delivery: DeliveryProcess,
			Summary:    "a bucket of an object store, or a prefix in it",
			SourceForm: "bucket or bucket/prefix",
			ChartValue: "nodeMountGateway.buckets", NeedsCredentials: true,
			source: bucketSource, keepsSpaces: true,
		},
		{
			Kind: KindLocalBridge, Delivery: DeliveryProcess,
			Summary:    "a folder on a person's own computer",
			SourceForm: "bridge uid",
			ChartValue: "nodeMountGateway.localBridges", NeedsCredentials: true,
			source: bridgeSource,
		},
	}
}

// OnClaim tells whether a source is a folder of the shared claim.
func (i KindInfo) OnClaim() bool { return i.Delivery == DeliveryBind }

// DefaultMode is what to ask for on behalf of somebody who has named no mode.
func (i KindInfo) DefaultMode() Mode {
	if i.ReadOnly || i.Shared {
		return ReadOnly
	}
	return ReadWrite
}

// UnsupportedCode is the code of a grant whose kind no agent serves.
func (i KindInfo) UnsupportedCode() Code {
	if i.Delivery == DeliveryProcess {
		return CodeProcessUnsupported
	}
	return CodeUnsupportedKind
}

// HelmSetting turns the kind on, as `--set` takes it.
func (i KindInfo) HelmSetting() string {
	if i.OnClaim() {
		return i.ChartValue + "=CLAIM"
	}
	return i.ChartValue + "=true"
}

// Info returns the row of the kind table for k, and whether there is one.
func (k Kind) Info() (KindInfo, bool) {
	for _, info := range Kinds() {
		if info.Kind == k {
			return info, true
		}
	}
	return KindInfo{}, false
}
