package v1alpha1

import (
	"cmp"
	"io/fs"
	"regexp"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/datalayer/node-mounts/grant"
)

// Grant converts the mount to a grant entry, without expanding variables or validating the entry. Size is 0 if the
// mount sets no size. Bucket.Role and Home.OnlyWithOtherHome are dropped. For a snapshot or a workspace, use
// [Mount.FromSnapshot] or [Mount.Resume], which add the base that [grant.Clean] requires.
func (m Mount) Grant() grant.Mount {
	g := m.source()
	g.Target = m.Target
	g.Owner = m.Owner
	g.AllowExec = trueByDefault(m.AllowExec)
	info, _ := g.Kind.Info()
	switch {
	case m.isCopy():
		g.Mode = grant.CopyOnWrite
	case m.ReadOnly == nil:
		g.Mode = info.DefaultMode()
	case *m.ReadOnly:
		g.Mode = grant.ReadOnly
	default:
		g.Mode = grant.ReadWrite
	}
	if m.CopyOnWrite != nil && m.CopyOnWrite.Size != nil {
		g.Size = m.CopyOnWrite.Size.Value()
	}
	return g
}

// isCopy reports whether the mount is a writable copy, either by request or because its source implies a copy.
func (m Mount) isCopy() bool {
	isAlwaysCopy := m.Snapshot != nil || m.Empty != nil || m.Workspace != nil
	return m.CopyOnWrite != nil || isAlwaysCopy
}

func trueByDefault(b *bool) bool { return b == nil || *b }

func (m Mount) source() grant.Mount {
	switch {
	case m.Home != nil:
		return grant.Mount{Kind: grant.KindHome, Source: m.Home.Path}
	case m.SharedFolder != nil:
		return grant.Mount{Kind: grant.KindSharedFolder, Source: m.SharedFolder.Path}
	case m.NFS != nil:
		return grant.Mount{Kind: grant.KindNFS, Source: m.NFS.Server + ":" + m.NFS.Path}
	case m.Git != nil:
		return grant.Mount{
			Kind: grant.KindGit, Source: m.Git.URL, Revision: m.Git.Commit, Branch: m.Git.Branch, Depth: int(m.Git.Depth), Secret: m.Git.SecretName,
			LFSPointers: m.Git.LFSPointers && !m.isCopy(),
		}
	case m.Bucket != nil:
		return grant.Mount{Kind: grant.KindBucket, Source: joinPath(m.Bucket.Name, m.Bucket.Prefix), Secret: m.Bucket.SecretName}
	case m.Bridge != nil:
		return grant.Mount{Kind: grant.KindBridge, Source: m.Bridge.UID, Secret: m.Bridge.SecretName}
	case m.Secret != nil:
		return grant.Mount{Kind: grant.KindSecret, Source: m.Secret.Name, FileMode: fs.FileMode(m.Secret.DefaultMode)}
	case m.PersistentVolumeClaim != nil:
		return grant.Mount{Kind: grant.KindVolume, Source: joinPath(m.PersistentVolumeClaim.ClaimName, m.PersistentVolumeClaim.SubPath)}
	case m.Image != nil:
		return grant.Mount{Kind: grant.KindImage, Source: m.Image.Reference}
	case m.Empty != nil:
		return grant.Mount{Kind: grant.KindEmpty}
	}
	return grant.Mount{}
}

// FromSnapshot returns the grant entry for a writable copy that starts from the snapshot s, which must be ready.
func (m Mount) FromSnapshot(s *MountSnapshot) grant.Mount {
	if base := s.EffectiveBase(); base != nil {
		m.Git, m.Image, m.Empty = base.Git, base.ImageToPull(), base.Empty
	}
	g := m.Grant()
	g.Snapshot = s.ContentRef()
	g.Branch, g.Depth = "", 0 // A copy gets the branches and the history of its snapshot.
	if m.Git != nil {
		g.Secret = cmp.Or(m.Snapshot.SecretName, g.Secret)
	}
	if g.Size == 0 && s.Status.CopySize != nil {
		g.Size = s.Status.CopySize.Value()
	}
	return g
}

// MountOf converts a grant entry, which may contain variables, to a Mount, and omits default values. If the entry names
// a Workspace, that workspace becomes the source; otherwise its Snapshot does, if set. Both may be plain names.
// [grant.KindPlain] becomes a shared folder. Fields that do not apply to the kind are dropped, and validation is left
// to the API server.
func MountOf(g grant.Mount) Mount {
	m := sourceOf(g)
	m.Target, m.Owner = g.Target, g.Owner
	if !g.AllowExec {
		m.AllowExec = new(false)
	}
	if g.Size != 0 && m.Workspace == nil {
		m.CopyOnWrite = &CopyOnWrite{Size: resource.NewQuantity(g.Size, resource.BinarySI)}
	}
	switch g.Mode {
	case "", m.Grant().Mode: // m has this mode already
	case grant.CopyOnWrite:
		m.CopyOnWrite = &CopyOnWrite{}
	default:
		m.ReadOnly = new(g.Mode != grant.ReadWrite)
	}
	return m
}

func sourceOf(g grant.Mount) Mount {
	if name, _, _ := strings.Cut(g.Workspace, "@"); name != "" {
		return Mount{Workspace: &WorkspaceSource{Name: name}}
	}
	if name, _, _ := strings.Cut(g.Snapshot, "@"); name != "" {
		return Mount{Snapshot: &SnapshotSource{Name: name, SecretName: g.Secret}}
	}
	switch g.Kind {
	case grant.KindHome:
		return Mount{Home: &HomeSource{Path: g.Source}}
	case grant.KindSharedFolder, grant.KindPlain:
		return Mount{SharedFolder: &SharedFolderSource{Path: g.Source}}
	case grant.KindNFS:
		server, _, _ := strings.Cut(g.Source, ":/")
		return Mount{NFS: &NFSSource{Server: server, Path: strings.TrimPrefix(g.Source[len(server):], ":")}}
	case grant.KindGit:
		return Mount{Git: &GitSource{URL: g.Source, Commit: g.Revision, Branch: g.Branch, Depth: int32(g.Depth), SecretName: g.Secret, LFSPointers: g.LFSPointers}}
	case grant.KindBucket:
		name, prefix := SplitName(g.Source)
		return Mount{Bucket: &BucketSource{Name: name, Prefix: prefix, SecretName: g.Secret}}
	case grant.KindBridge:
		return Mount{Bridge: &BridgeSource{UID: g.Source, SecretName: g.Secret}}
	case grant.KindSecret:
		return Mount{Secret: &SecretSource{Name: g.Source, DefaultMode: int32(g.FileMode)}}
	case grant.KindVolume:
		name, path := SplitName(g.Source)
		return Mount{PersistentVolumeClaim: &PersistentVolumeClaimSource{ClaimName: name, SubPath: path}}
	case grant.KindImage:
		return Mount{Image: &ImageSource{Reference: g.Source}}
	case grant.KindEmpty:
		return Mount{Empty: &EmptySource{}}
	}
	return Mount{}
}

// BaseOf converts a base that a node agent reported to its API form. secretName is the user's name for the Secret with
// the Git credentials, or "".
func BaseOf(base grant.Base, secretName string) *SnapshotBase {
	m := sourceOf(grant.Mount{Kind: base.Kind, Source: base.Source, Revision: base.Revision, Depth: base.Depth, Secret: secretName})
	return &SnapshotBase{Git: m.Git, Image: m.Image, Empty: m.Empty, Summary: base.String()}
}

// FlatRule is a Rule in the terms of a grant entry, with its defaults.
//
// +kubebuilder:object:generate=false
type FlatRule struct {
	Kind   grant.Kind
	Source Pattern // in the format of a grant entry's source; "" for grant.KindEmpty

	// These are the rule's secretNames, snapshotNames, workspaceNames, roles and owners.
	Secrets, Snapshots, Workspaces, Roles, Owners []string

	ReadOnly, AllowExec bool
	MaxSize             int64 // of a writable copy, in bytes; 0 if the rule allows none
	MaxHistoryBudget    int64 // of a workspace, in bytes; 0 for the default of grant.HistoryBudget
}

// Flat returns the rule in the terms of a grant entry.
func (r Rule) Flat() FlatRule {
	f := r.source()
	f.Owners = r.Owners
	f.ReadOnly = trueByDefault(r.ReadOnly)
	f.AllowExec = trueByDefault(r.AllowExec)
	if info, _ := f.Kind.Info(); info.CopyOnWrite {
		limits := cmp.Or(r.CopyOnWrite, &CopyOnWriteRule{})
		f.Snapshots = limits.SnapshotNames
		f.Workspaces = limits.WorkspaceNames
		f.MaxHistoryBudget = cmp.Or(limits.MaxHistoryBudget, &resource.Quantity{}).Value()
		f.MaxSize = grant.DefaultSize
		if limits.MaxSize != nil {
			const mebibyte = 1 << 20 // grant.Clean rounds a mount's size up in the same way
			f.MaxSize = (limits.MaxSize.Value() + mebibyte - 1) / mebibyte * mebibyte
		}
	}
	return f
}

func (r Rule) source() FlatRule {
	switch {
	case r.Home != nil:
		return FlatRule{Kind: grant.KindHome, Source: r.Home.Path}
	case r.SharedFolder != nil:
		return FlatRule{Kind: grant.KindSharedFolder, Source: r.SharedFolder.Path}
	case r.NFS != nil:
		return FlatRule{Kind: grant.KindNFS, Source: r.NFS.Server + ":" + r.NFS.Path}
	case r.Git != nil:
		return FlatRule{Kind: grant.KindGit, Source: r.Git.URL, Secrets: r.Git.SecretNames}
	case r.Bucket != nil:
		return FlatRule{Kind: grant.KindBucket, Source: joinPath(r.Bucket.Name, r.Bucket.Prefix), Secrets: r.Bucket.SecretNames, Roles: r.Bucket.Roles}
	case r.Bridge != nil:
		return FlatRule{Kind: grant.KindBridge, Source: r.Bridge.UID, Secrets: r.Bridge.SecretNames}
	case r.Secret != nil:
		return FlatRule{Kind: grant.KindSecret, Source: r.Secret.Name}
	case r.PersistentVolumeClaim != nil:
		return FlatRule{Kind: grant.KindVolume, Source: joinPath(r.PersistentVolumeClaim.ClaimName, r.PersistentVolumeClaim.SubPath)}
	case r.Image != nil:
		return FlatRule{Kind: grant.KindImage, Source: r.Image.Reference}
	case r.Empty != nil:
		return FlatRule{Kind: grant.KindEmpty}
	}
	return FlatRule{}
}

func joinPath(name, path string) string {
	if path == "" {
		return name
	}
	return name + "/" + path
}

// leadingName matches up to the first slash that is not in the key of a label.
var leadingName = regexp.MustCompile(`^(\$\([^)]*\)|[^/])*`)

// SplitName splits NAME or NAME/PATH, which may have variables.
func SplitName(source string) (name, path string) {
	name = leadingName.FindString(source)
	return name, strings.TrimPrefix(source[len(name):], "/")
}
