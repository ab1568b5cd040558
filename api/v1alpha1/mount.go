package v1alpha1

import "k8s.io/apimachinery/pkg/api/resource"

// The validation rules in this file repeat those of grant.Clean, so that the API server refuses a mistake and names
// its field. They must accept nothing that grant.Clean refuses, unless it has a variable, and must work in
// Kubernetes 1.30. A rule for a text that may hold credentials is on its struct, because the error of a field's own
// rule quotes the value.
//
// Every integer has a minimum and a maximum, because older API servers ignore its format. No quantity may have an
// exponent, with which it can take hours to parse. A rule that parses one matches it first, because rules are evaluated
// even if a pattern has failed. schema_test.go checks this for all types of the package.
//
// The types below are aliases, so that their rules are written once and the fields remain strings. controller-gen
// ignores the markers of an alias of an alias.

// MountableLabel, with the value "true", lets every MountBinding of a Secret's namespace name that Secret. The
// controller then copies it for the selected Pods.
const MountableLabel = "mounts.datalayer.io/mountable"

// Target is a path beneath the mount path of a Pod's gateway volume.
//
// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\w[\w.-]{0,126}(/\w[\w.-]{0,126}){0,2}$')`,message="must be one to three names separated by slashes, each of at most 127 letters, digits, '.', '_' and '-', and not starting with '.' or '-'"
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=383
type Target = string

// ObjectName is the name of an object in the same namespace.
//
// +kubebuilder:validation:XValidation:rule=`self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')`,message="must be the name of an object: lower-case letters, digits, '-' and '.'"
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=253
type ObjectName = string

// NameTemplate is an ObjectName that may contain variables.
//
// +kubebuilder:validation:XValidation:rule=`self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$") && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')`,message="must be the name of an object, with lower-case letters, digits, '-', '.', $(user), $(namespace) and $(metadata.labels['KEY'])"
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=253
type NameTemplate = string

// IDTemplate is the name of a bucket or a bridge, which may contain variables.
//
// +kubebuilder:validation:XValidation:rule=`self.matches(r"^([\w.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$") && !self.matches('^[.-]')`,message="must be one name without a scheme or a slash, with letters, digits, '.', '_', '-', $(user), $(namespace) and $(metadata.labels['KEY'])"
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=246
type IDTemplate = string

// PathTemplate is a path that may contain variables. Other placeholders, such as {user}, $USER, %s, <user> and :user,
// are refused: they would be mounted literally, and so give every user the same directory.
//
// +kubebuilder:validation:XValidation:rule=`self.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$") && !self.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_. -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')`,message="looks like a template, but only $(user), $(namespace) and $(metadata.labels['KEY']) are expanded: use one of those"
// +kubebuilder:validation:XValidation:rule=`!self.matches(r'(^|/)\.\.?(/|$)')`,message="must not have a . or .. segment"
// +kubebuilder:validation:XValidation:rule=`!self.matches(r'[\\\p{Cc}]|^\pZ|\pZ$')`,message="must not have a backslash or a control character, nor start or end with white space"
// +kubebuilder:validation:XValidation:rule=`size(bytes(self)) <= 255 || size(bytes(self)) <= 1024 && (!self.matches('[^/]{64}') || self.matches('^[ -~]*$') && !self.matches('[^/]{256}'))`,message="is too long: use shorter names"
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=1024
type PathTemplate = string

// Mount is one directory to mount. It needs a target and exactly one source: home, sharedFolder, nfs, git, bucket,
// bridge, secret, persistentVolumeClaim, image, empty, snapshot or workspace.
//
// The paths, URLs, references and names in a source may contain variables, but the name of a snapshot or a workspace
// may not. $(metadata.labels['KEY']) is a label of the Pod, $(namespace) the object's namespace, and $(user) its user.
// In a path, $(user) is percent-encoded: "oidc:ada" becomes "oidc%3Aada". In the name of a Secret, a
// PersistentVolumeClaim, a bucket or a bridge, it becomes "oidc--3aada", and "ada@example.org" becomes
// "ada--40example.org".
//
// +kubebuilder:validation:ExactlyOneOf=home;sharedFolder;nfs;git;bucket;bridge;secret;persistentVolumeClaim;image;empty;snapshot;workspace
// +kubebuilder:validation:XValidation:rule=`!has(self.copyOnWrite) || has(self.git) || has(self.image) || has(self.sharedFolder) || has(self.empty) || has(self.snapshot)`,message="needs a source that does not change while it is mounted: git, image, sharedFolder, empty or snapshot; a Workspace has its own size",fieldPath=".copyOnWrite"
// +kubebuilder:validation:XValidation:rule=`!has(self.readOnly) || !self.readOnly || !(has(self.copyOnWrite) || has(self.empty) || has(self.snapshot) || has(self.workspace))`,message="must not be true with copyOnWrite, empty, snapshot or workspace, which are writable",fieldPath=".readOnly"
// +kubebuilder:validation:XValidation:rule=`!has(self.readOnly) || self.readOnly || has(self.copyOnWrite) || !has(self.git) && !has(self.image)`,message="git and image cannot be written: add copyOnWrite for a writable copy",fieldPath=".readOnly"
// +kubebuilder:validation:XValidation:rule=`!has(self.readOnly) || self.readOnly || !has(self.secret)`,message="a secret cannot be written",fieldPath=".readOnly"
// +kubebuilder:validation:XValidation:rule=`!has(self.git) || !has(self.git.branch) && !has(self.git.depth) || has(self.copyOnWrite)`,message="git.branch and git.depth require copyOnWrite",fieldPath=".git"
// +kubebuilder:validation:XValidation:rule=`!has(self.owner) || has(self.home) || has(self.bucket) || has(self.bridge) || has(self.secret) || has(self.copyOnWrite) || has(self.empty) || has(self.snapshot) || has(self.workspace)`,message="requires home, bucket, bridge, secret or a writable copy",fieldPath=".owner"
type Mount struct {
	// target is where the mount appears, relative to the mount path of the Pod's gateway volume (such as /mnt/datalayer
	// or /home). It consists of one to three path segments, as in models/nlp/bert.
	//
	// +required
	Target Target `json:"target,omitempty"`

	// home is a home folder on the shared volume. It is created on first use.
	//
	// +optional
	Home *HomeSource `json:"home,omitempty"`
	// sharedFolder is an existing directory on the shared volume, such as a dataset.
	//
	// +optional
	SharedFolder *SharedFolderSource `json:"sharedFolder,omitempty"`
	// nfs is an NFS export.
	//
	// +optional
	NFS *NFSSource `json:"nfs,omitempty"`
	// git is a commit of a Git repository.
	//
	// +optional
	Git *GitSource `json:"git,omitempty"`
	// bucket is an S3 bucket, or a prefix in it.
	//
	// +optional
	Bucket *BucketSource `json:"bucket,omitempty"`
	// bridge is a folder on a user's computer.
	//
	// +optional
	Bridge *BridgeSource `json:"bridge,omitempty"`
	// secret mounts the keys of a Secret as files.
	//
	// +optional
	Secret *SecretSource `json:"secret,omitempty"`
	// persistentVolumeClaim is a PersistentVolumeClaim of this namespace, or a directory in it.
	//
	// +optional
	PersistentVolumeClaim *PersistentVolumeClaimSource `json:"persistentVolumeClaim,omitempty"`
	// image mounts the files of an OCI image.
	//
	// +optional
	Image *ImageSource `json:"image,omitempty"`
	// empty is a scratch directory on the node's disk: a writable copy that starts without files. copyOnWrite.size
	// limits it.
	//
	// +optional
	Empty *EmptySource `json:"empty,omitempty"`
	// snapshot is a writable copy that starts from a MountSnapshot, on that snapshot's base.
	//
	// +optional
	Snapshot *SnapshotSource `json:"snapshot,omitempty"`
	// workspace mounts a Workspace: a writable directory that is saved to the store, and so outlives the Pod.
	//
	// +optional
	Workspace *WorkspaceSource `json:"workspace,omitempty"`

	// readOnly forbids writes. It defaults to true for sharedFolder, git, image and secret, and to false for other
	// sources and for writable copies.
	//
	// +optional
	ReadOnly *bool `json:"readOnly,omitempty"`
	// allowExec is whether files in the mount may be executed. Defaults to true.
	//
	// +optional
	AllowExec *bool `json:"allowExec,omitempty"`
	// owner is the "uid:gid" of a new home folder, or of the files of a bucket, a bridge, a Secret or a writable copy.
	// Defaults to the Pod's runAsUser and runAsGroup, else its fsGroup, else the chart's pods.owner. An existing home
	// folder keeps its owner.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d{1,10}:\d{1,10}$') && int(self.find(r'^\d+')) <= 2147483647 && int(self.find(r'\d+$')) <= 2147483647`,message="must be uid:gid in numbers, such as 1000:100"
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=21
	// +optional
	Owner string `json:"owner,omitempty"`
	// copyOnWrite gives each Pod a private, writable copy of a git, image or sharedFolder source. The sources empty and
	// snapshot are always writable copies. The changes are on the node's disk until they are discarded or the Pod ends.
	// If the mount is removed, the changes return when the same user mounts the same source at the same target.
	//
	// +optional
	CopyOnWrite *CopyOnWrite `json:"copyOnWrite,omitempty"`
}

// CopyOnWrite configures a writable copy.
type CopyOnWrite struct {
	// size is the space for the changes, from 16Mi to 4Ti. It is reserved on the node's disk. Defaults to the smaller
	// of 4Gi and the maxSize of the first policy rule that allows the mount. A copy of a snapshot defaults to the
	// snapshot's status.copySize. An existing copy can grow, but does not shrink.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))`,message="must be from 16Mi to 4Ti, in Mi, Gi, Ti, M, G or T without a B, such as 500Mi or 1.5Gi"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
}

// HomeSource is a home folder.
type HomeSource struct {
	// path is the directory beneath the shared volume, such as "home/users/$(user)".
	//
	// +kubebuilder:validation:Pattern=`[^/]`
	// +required
	Path PathTemplate `json:"path,omitempty"`
	// onlyWithOtherHome mounts the folder only in Pods that also get another home folder. Use it to add a user's own
	// home folder to the sandboxes that mount a team's home folder.
	//
	// +optional
	OnlyWithOtherHome bool `json:"onlyWithOtherHome,omitzero"`
}

// SharedFolderSource is an existing directory on the shared volume.
type SharedFolderSource struct {
	// path is the directory beneath the shared volume, such as "datasets/imagenet".
	//
	// +kubebuilder:validation:Pattern=`[^/]`
	// +required
	Path PathTemplate `json:"path,omitempty"`
}

// NFSSource is an NFS export.
type NFSSource struct {
	// server is a DNS name, an IPv4 address, or an IPv6 address in brackets.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r"^(([\w.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])$") && !self.matches(r'(^|\.)[-.]|-(\.|$)|[\w-]{64}|(:[^:]*){8}')`,message="must be a DNS name, an IPv4 address, or an IPv6 address in brackets"
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +required
	Server string `json:"server,omitempty"`
	// path is the absolute path of the export.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches('^/([^/]|$)') && !self.matches(r'[,\pZ]')`,message="must start with one slash, and have no comma or white space"
	// +required
	Path PathTemplate `json:"path,omitempty"`
}

// GitSource is a commit of a Git repository.
//
// +kubebuilder:validation:XValidation:rule=`!self.url.matches('^https://[^/]*@')`,message="must not have credentials, not even a user name: put them into a Secret, and set secretName",fieldPath=".url"
// +kubebuilder:validation:XValidation:rule=`self.url.matches(r'^((https://|ssh://[\w.-]+@)(\[[^\]]+\]|[^:/\[]+)(:([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?/|[\w.-]+@(\[[^\]]+\]|[^:/\[]+):/?)([^/]+/?)+$')`,message="must be https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH",fieldPath=".url"
// +kubebuilder:validation:XValidation:rule=`self.url.matches(r'^(https://|(ssh://)?\w[\w.-]{0,63}@)(([\w.-]|\$\([^)]+\)){1,253}|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])[:/]') && !self.url.matches(r'^(https://|(ssh://)?[\w.-]+@)(([\w.-]*\.)?([-.]|[\w-]*-[.:/]|[\w-]{64})|\[([^:\]]*:){8})')`,message="must name a host, without credentials: a DNS name, an IPv4 address, or an IPv6 address in brackets",fieldPath=".url"
// +kubebuilder:validation:XValidation:rule=`!self.url.matches(r'[^!-~]|[?#\\]') && !self.url.matches(r'(?i)[/:](-|%2d|(\.|%2e){1,2}(/|$))|%(.?$|[^2-9a-f]|.[^0-9a-f]|2f|5c|7f|c2%[89])')`,message="must be ASCII without white space, a query, a fragment, a backslash, an invalid escape, or a segment that is . or .. or starts with -",fieldPath=".url"
// +kubebuilder:validation:XValidation:rule=`self.url.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$") && !self.url.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_. -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')`,message="looks like a template, but only $(user), $(namespace) and $(metadata.labels['KEY']) are expanded: use one of those",fieldPath=".url"
type GitSource struct {
	// url is https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=2048
	// +required
	URL string `json:"url,omitempty"`
	// commit is the full ID of the commit: 40 lower-case hexadecimal digits.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches('^[0-9a-f]{40}$')`,message="must be a commit ID of 40 lower-case hexadecimal digits: git ls-remote prints that of a branch or a tag"
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=250
	// +required
	Commit string `json:"commit,omitempty"`
	// branch is the branch that a writable copy starts on. Both the branch and its upstream, origin/BRANCH, point to
	// commit. If branch is omitted, HEAD is detached.
	//
	// +kubebuilder:validation:XValidation:rule=`size(bytes(self)) <= 250 && !self.matches(r'[\p{Cc}\pZ~^:?*\[\\]|\.\.|@\{|//|^[-/]|[./]$|(^|/)\.|\.lock(/|$)|^(HEAD|@)$')`,message="must be the name of a branch, such as main or fix/typo"
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=250
	// +optional
	Branch string `json:"branch,omitempty"`
	// depth limits the history of a writable copy to this many commits, as in git clone. Defaults to all.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Depth int32 `json:"depth,omitempty"`
	// lfsPointers mounts the pointers of Git LFS. By default, a read-only mount fetches their content, or fails. A writable
	// copy always has the pointers.
	//
	// +optional
	LFSPointers bool `json:"lfsPointers,omitzero"`
	// secretName names a Secret with credentials. The Secret must carry the label mounts.datalayer.io/mountable=true,
	// or be owned by the Pod.
	//
	// +optional
	SecretName NameTemplate `json:"secretName,omitempty"`
}

// BucketSource is an S3 bucket, or a prefix in it.
//
// +kubebuilder:validation:XValidation:rule=`!has(self.role) || !has(self.secretName)`,message="cannot be combined with secretName",fieldPath=".role"
type BucketSource struct {
	// name is the bucket's name, without s3://.
	//
	// +required
	Name IDTemplate `json:"name,omitempty"`
	// prefix is the directory in the bucket. Defaults to the whole bucket.
	//
	// +optional
	Prefix PathTemplate `json:"prefix,omitempty"`
	// secretName names a Secret with credentials. The Secret must carry the label mounts.datalayer.io/mountable=true,
	// or be owned by the Pod.
	//
	// +optional
	SecretName NameTemplate `json:"secretName,omitempty"`
	// role names a role in the chart's controller.roles, which provides temporary credentials for the bucket.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=63
	// +optional
	Role string `json:"role,omitempty"`
}

// BridgeSource is a folder on a user's computer.
type BridgeSource struct {
	// uid identifies the bridge at its relay.
	//
	// +required
	UID IDTemplate `json:"uid,omitempty"`
	// secretName names the Secret with the bridge's token. The Secret must carry the label
	// mounts.datalayer.io/mountable=true, or be owned by the Pod. By default the token comes from the Secret
	// "bridge-UID".
	//
	// +optional
	SecretName NameTemplate `json:"secretName,omitempty"`
}

// SecretSource mounts the keys of a Secret as files.
type SecretSource struct {
	// name is the Secret's name. The Secret must carry the label mounts.datalayer.io/mountable=true, or be owned by the
	// Pod.
	//
	// +required
	Name NameTemplate `json:"name,omitempty"`
	// defaultMode sets the permission bits of the files, such as 0440 in YAML or 288 in JSON. By default they are
	// strict enough for ssh to accept a private key.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=511
	// +optional
	DefaultMode int32 `json:"defaultMode,omitempty"`
	// optional mounts an empty directory while the Secret does not exist, unless another mount of the Pod requires the
	// Secret. A Secret that exists but is not mountable, or that names another owner, is still refused.
	//
	// +optional
	Optional bool `json:"optional,omitzero"`
}

// PersistentVolumeClaimSource is a PersistentVolumeClaim, or a directory in it.
type PersistentVolumeClaimSource struct {
	// claimName is the name of a PersistentVolumeClaim in this namespace.
	//
	// +required
	ClaimName NameTemplate `json:"claimName,omitempty"`
	// subPath is the directory in the volume. Defaults to its root.
	//
	// +optional
	SubPath PathTemplate `json:"subPath,omitempty"`
}

// ImageSource names an OCI image whose files are mounted.
//
// +kubebuilder:validation:XValidation:rule=`self.reference.contains('$(') ? self.reference.matches(r"^([\w.:/@-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$") : !self.reference.matches('^[^@]{256}') && self.reference.matches(r'^(([a-zA-Z0-9][a-zA-Z0-9.-]*|\[[a-fA-F0-9:]+\])(:\d{1,5})?/)?[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*(:\w[\w.-]{0,127})?(@sha256:[a-f0-9]{64})?$')`,message="must be [registry/]repository[:tag][@sha256:digest], with a lower-case repository and without a scheme or credentials",fieldPath=".reference"
type ImageSource struct {
	// reference is [registry/]repository[:tag][@sha256:digest]. The image is pulled with the Pod's imagePullSecrets.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=512
	// +required
	Reference string `json:"reference,omitempty"`
}

// EmptySource is an empty directory.
type EmptySource struct{}

// WorkspaceSource names the Workspace to mount, with an optional template to create it.
type WorkspaceSource struct {
	// name is the name of a Workspace in this namespace. The policy must allow a writable copy of the workspace's base
	// and size. Another user's workspace must also be listed in the policy's workspaceNames. The mount waits while
	// another Pod uses the workspace.
	//
	// +required
	Name ObjectName `json:"name,omitempty"`
	// template creates the Workspace if it is missing, and grows it if it is too small. Until the first mount, a
	// template can also replace the base. Using a template requires permission to create, patch and delete Workspaces.
	// Without a template, the Workspace must already exist.
	//
	// +optional
	Template *WorkspaceTemplate `json:"template,omitempty"`
}

// SnapshotSource names the MountSnapshot that a copy or a workspace starts from.
type SnapshotSource struct {
	// name is the name of a MountSnapshot in this namespace. The copy is mounted once the snapshot is ready. The policy
	// must allow a writable copy of the snapshot's base.
	//
	// +required
	Name ObjectName `json:"name,omitempty"`
	// secretName names a Secret with credentials for a Git base. The Secret is needed only if the snapshot's stored
	// copy of the base is missing or damaged. Defaults to the Secret in the snapshot's status.base.
	//
	// +optional
	SecretName NameTemplate `json:"secretName,omitempty"`
}
