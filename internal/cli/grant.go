package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/sizeflag"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// anyCommit stands in for a commit that does not matter, or is not resolved yet.
const anyCommit = v1alpha1.UnresolvedCommit

// urlLike matches a URL, HOST:/EXPORT and USER@HOST:PATH, but no image with a digest.
var urlLike = regexp.MustCompile(`:/|^[\w.-]+@[^/:]+:.*[./]`)

// grantOptions holds the flags of the grant command.
type grantOptions struct {
	operationFlags
	entry                  grant.Mount // the flags that need no parsing
	kind                   grant.Kind
	mode, size, fileMode   string
	takeover, acceptDamage string
	noExec, replace, reset bool
	temporary              bool
	keep                   historyFlags
	idleTTL                time.Duration
}

func newGrant() *cobra.Command {
	var g grantOptions
	cmd := &cobra.Command{
		Use:   "grant POD (--source SOURCE | --snapshot NAME | --workspace NAME) --target TARGET",
		Short: "Mount a directory into a running Pod",
		Long: `grant mounts a directory into a running Pod. It creates a MountBinding that ends with the Pod,
under a MountPolicy that allows the mount; "node-mounts can-i" lists those. Your earlier mount
with the same target is replaced, and all others stay. To mount several directories as one
request, apply a MountBinding with kubectl.

With --wait it waits until the mount is ready, or reports why it failed.

--kind persistentVolumeClaim (or pvc) mounts a claim of the Pod's namespace: CLAIM or CLAIM/PATH.
--kind image mounts the files of an OCI image, pulled with the Pod's imagePullSecrets. Both
wait for a holder Pod to start on the node; for an image, --timeout defaults to 10m.

With --mode cow the Pod gets a private, writable copy of a repository, an image or a
shared folder, or with --kind empty a scratch directory. --snapshot mounts a copy of a snapshot.
The changes last until you discard them or the Pod ends. Granting the same base again brings
them back, and another base is another copy.

With --workspace the changes outlive the Pod. A grant with a repository, an image, a snapshot,
--kind empty or --size creates the workspace. Later ones need only its name, and grow it with
a larger --size. Until its first mount, a grant with another base corrects it. While another
Pod has it, the mount waits. --timeout defaults to 10m. Only a workspace has diffs, snapshots
and forks. For work that you need not keep, add --temporary.

Your own git and credentials resolve a branch or tag in --revision. A copy starts on that
branch, and keeps its commit until you pass --reset.`,
		Example: `  node-mounts grant sandbox --source home/users/ada --target ada --wait
  node-mounts grant sandbox --kind sharedFolder --source datasets/penguins --target penguins
  node-mounts grant sandbox --kind secret --source sandbox-keys --file-mode 0440 --target keys
  node-mounts grant sandbox --kind pvc --source ada-data/projects --target projects --wait
  node-mounts grant sandbox --kind image --source ghcr.io/acme/tools:v1 --target tools --wait
  node-mounts grant sandbox --kind git --source https://github.com/acme/app --revision main --mode cow --target app
  node-mounts grant sandbox --snapshot deps-installed --target app
  node-mounts grant sandbox --workspace ada --size 10Gi --target work --wait
  node-mounts grant sandbox --workspace trial --temporary --snapshot deps-installed --target app
  node-mounts grant sandbox --kind empty --size 1.5Gi --target scratch`,
		Args: cmdline.ArgsBetween(1, 1, "a POD"),
		RunE: g.run,
	}
	g.addMountFlags(cmd)
	g.keep.addFlags(cmd)
	f := cmd.Flags()
	f.BoolVar(&g.reset, "reset", false, "discard your changes at the target, and start afresh")
	f.BoolVar(&g.replace, "replace", false, "also revoke your other mounts in the Pod")
	f.BoolVar(&g.wait, "wait", false, "wait for the agent to report the status")
	g.addUserFlags(cmd)
	g.addFlags(cmd)
	cmd.ValidArgsFunction = g.completePod(anyPod, nil)
	return cmd
}

func (g *grantOptions) addMountFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	m := &g.entry
	f.StringVar(&m.Source, "source", "", "what to mount: a directory on the shared volume, or the address or name that the kind requires")
	f.StringVar(&m.Target, "target", "", "name of the directory in the Pod")
	addKindFlag(cmd, &g.kind)
	f.StringVar(&g.mode, "mode", "", "rw, ro or cow (default: cow for empty and with --snapshot, ro for sharedFolder, git, image and secret, otherwise rw)")
	f.BoolVar(&g.noExec, "no-exec", false, "mount with noexec")
	f.StringVar(&m.Revision, "revision", "", "commit ID, branch, tag or HEAD, for kind git")
	f.StringVar(&m.Branch, "branch", "", "branch that a copy of a repository starts on (default: the one in --revision)")
	f.IntVar(&m.Depth, "depth", 0, "number of commits of history in a copy of a repository (default: all)")
	f.BoolVar(&m.LFSPointers, "lfs-pointers", false, "mount the pointers of Git LFS in a read-only repository, and fetch no content for them")
	f.StringVar(&g.size, "size", "", "disk space for the changes, such as 1.5Gi, with --mode cow (default: the current size, the snapshot's, or "+grant.FormatSize(grant.DefaultSize)+" if the policy allows that)")
	f.StringVar(&m.Snapshot, "snapshot", "", "name of a MountSnapshot in the Pod's namespace to start from, in place of --kind and --source")
	f.StringVar(&m.Workspace, "workspace", "", "name of a Workspace to continue or create, which keeps the changes beyond the Pod")
	f.BoolVar(&g.temporary, "temporary", false, "create or continue a workspace whose files are purged when it is deleted, or after a day without use")
	f.DurationVar(&g.idleTTL, "idle-ttl", 0, "delete the workspace once it has been unused for so long, such as 30d, and retain its files unless it is temporary (default: as it is)")
	checkDuration(cmd, "idle-ttl", time.Second, math.MaxInt32*time.Second)
	f.StringVar(&g.takeover, "takeover", "", "the status.writer of a workspace whose node is lost: continue from the last save, without the later changes")
	f.StringVar(&g.acceptDamage, "accept-damage", "", "the value, such as damaged-3, that a workspace's condition Damaged names: continue without the damaged files")
	f.StringVar(&m.Secret, "secret", "", "name of a Secret with credentials; omit it for a public bucket with --mode ro")
	f.StringVar(&m.Owner, "owner", "", "UID:GID of a new home folder, or of the files of a bucket, bridge, Secret or copy (default: the Pod's user and group)")
	f.StringVar(&g.fileMode, "file-mode", "", "octal mode of the files of the kind secret, such as 0440 (default: one with which ssh accepts a key)")
	checkMode(cmd)
	for _, flag := range []string{"snapshot", "workspace"} {
		cmdline.CheckFlag(cmd, flag, checkPlainName)
	}
	completeWith(cmd, "source", g.sourceNames)
	completeWith(cmd, "snapshot", g.objectNames(v1alpha1.GroupVersion, "mountsnapshots"))
}

// sourceNames completes --source, for the one kind whose sources can be listed.
func (g *grantOptions) sourceNames(ctx context.Context) []string {
	if g.kind != grant.KindVolume {
		return nil
	}
	return g.objectNames(corev1.SchemeGroupVersion, "persistentvolumeclaims")(ctx)
}

func checkMode(cmd *cobra.Command) {
	cmdline.CheckOneOf(cmd, "mode", string(grant.ReadWrite), string(grant.ReadOnly), string(grant.CopyOnWrite))
}

// checkedMount returns the mount that the flags describe, or a usage error.
func (g *grantOptions) checkedMount(cmd *cobra.Command) (v1alpha1.Mount, error) {
	g.entry.Source = usertext.Value(g.entry.Source)
	g.entry.Revision = usertext.Revision(g.entry.Revision)
	g.entry.Workspace = objectname.Escape(g.entry.Workspace)
	g.entry.Snapshot = objectname.Escape(g.entry.Snapshot)
	switch g.kind {
	case grant.KindBucket:
		g.entry.Source = usertext.Bucket(g.entry.Source)
	case grant.KindGit:
		g.entry.Source = usertext.GitURL(g.entry.Source)
	}
	m, err := g.mount(cmd)
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok && isIndex(refusal.Key) { // an index means nothing on the command line
		refusal.Key = "--target"
	}
	if err != nil {
		return m, cmdline.Usage(err, "")
	}
	return m, nil
}

func (g *grantOptions) run(cmd *cobra.Command, args []string) error {
	m, err := g.checkedMount(cmd)
	if err != nil {
		return err
	}
	isOnSharedVolume := m.Home != nil || m.SharedFolder != nil
	if isOnSharedVolume && strings.HasPrefix(g.entry.Source, "/") {
		fmt.Fprintf(cmd.ErrOrStderr(), "%s: the source is the directory %q on the shared volume\n", m.Target, m.Grant().Source)
	}
	mayBeSlow := m.Image != nil || g.entry.Workspace != ""
	if mayBeSlow && !cmd.Flags().Changed("timeout") {
		g.timeout = defaultPullWait
	}
	return g.operate(cmd.Context(), cmd, args[0], func(ctx context.Context, o *operation) error {
		b, err := o.newBinder(ctx, g.policy)
		if err != nil {
			return err
		}
		if m.Snapshot != nil {
			m.Snapshot.Name = o.objectName(m.Snapshot.Name)
		}
		if g.entry.Workspace != "" {
			g.entry.Workspace = o.objectName(g.entry.Workspace)
			return g.grantWorkspace(ctx, b, m, g.workspaceTemplate(cmd, m))
		}
		binding, err := g.binding(ctx, b, m)
		if err != nil {
			return err
		}
		return g.write(ctx, b, binding)
	})
}

// binding completes m from the target's current mount, and returns its binding. It changes nothing.
func (g *grantOptions) binding(ctx context.Context, b *binder, m v1alpha1.Mount) (*v1alpha1.MountBinding, error) {
	var old v1alpha1.Mount
	if current := b.ownAt(m.Target); current != nil {
		old = current.Spec.Mounts[0]
	}
	startsFromSnapshot := m.Snapshot != nil && old.Snapshot == nil // which decides the size
	keepsSize := g.size == "" && !startsFromSnapshot
	if keepsSize && old.CopyOnWrite != nil && isCopyOnWrite(m.Grant()) {
		m.CopyOnWrite = old.CopyOnWrite
	}
	if g.reset {
		old.Git = nil // so that a branch gives its current commit
	}
	m, err := client.ResolveRevision(ctx, m, old)
	if err != nil {
		return nil, err
	}
	if m.Git != nil && m.Git.Commit != g.entry.Revision && g.entry.Workspace == "" {
		fmt.Fprintf(b.errOut, "%s: using the commit %s of %s\n", m.Target, m.Git.Commit, g.entry.Revision)
	}
	snapshot, err := b.snapshotOf(ctx, m, old)
	if err != nil {
		return nil, err
	}
	return b.prepare(ctx, m, snapshot)
}

// snapshotOf waits for the snapshot that m starts from. It returns nil if m names none, or if the Pod has that copy
// already, which outlives its snapshot. old is the target's current mount.
func (b *binder) snapshotOf(ctx context.Context, m, old v1alpha1.Mount) (*v1alpha1.MountSnapshot, error) {
	if m.Snapshot == nil {
		return nil, nil
	}
	name := m.Snapshot.Name
	if old.Snapshot != nil && old.Snapshot.Name == name {
		return nil, nil
	}
	snapshot, err := b.snapshots().Stored(ctx, b.ref.Namespace, name, b.saveProgress("snapshot", name))
	failure, failed := errors.AsType[*client.MountError](err)
	isDeleted := failed && failure.Reason == v1alpha1.ReasonSnapshotNotFound
	hasUnmountedCopy := slices.ContainsFunc(summarize(b.pod, b.names).Copies, func(c grant.Copy) bool { return c.Target == m.Target && c.SnapshotID != "" })
	if isDeleted && hasUnmountedCopy {
		return nil, nil
	}
	return snapshot, b.explainSnapshotError(name, err)
}

// write applies the binding. With --replace, it revokes the caller's other mounts only once that has succeeded, except
// those that are in its way.
func (g *grantOptions) write(ctx context.Context, b *binder, binding *v1alpha1.MountBinding) error {
	m := binding.Spec.Mounts[0]
	var w expectation
	if g.reset {
		copies, err := b.copies(ctx, func(c grant.Copy) bool { return c.Target == m.Target && binding.Spec.Owns(c) })
		if err != nil {
			return err
		}
		for _, c := range copies {
			binding.Spec.Discard = append(binding.Spec.Discard, c.ID)
			w.reset = []string{m.Target}
		}
	}
	var inTheWay, others []boundMount
	if g.replace {
		inTheWay = b.own(func(target string) bool { return target != m.Target && grant.Overlap(target, m.Target) })
		others = b.own(func(target string) bool { return !grant.Overlap(target, m.Target) })
	}
	if err := b.replace(ctx, inTheWay, &w); err != nil {
		return err
	}
	written, err := b.apply(ctx, binding)
	if err != nil {
		return err
	}
	if len(others) > 0 {
		// Whatever keeps the mount from being ready, report describes it.
		if _, notReady := b.waitForBinding(ctx, written); notReady == nil {
			if err := b.replace(ctx, others, &w); err != nil {
				return err
			}
		}
	}
	if err := b.reportBinding(ctx, binding, written, w); err != nil {
		return err
	}
	old := b.entryAt(m.Target)
	if g.reset || isSameCopy(old, m) {
		return nil
	}
	b.noteKept(old)
	if g.wait && old.Workspace != "" {
		return b.waitForUnboundSaves(ctx, []string{m.Target})
	}
	return nil
}

// replace revokes mounts for --replace, and adds them to what the command expects.
func (b *binder) replace(ctx context.Context, mounts []boundMount, w *expectation) error {
	for _, m := range mounts {
		b.noteKept(b.entryAt(m.Target))
		w.revoked = append(w.revoked, m.Target)
	}
	return b.remove(ctx, mounts)
}

// isSameCopy reports whether m shows the changes of old.
func isSameCopy(old grant.Mount, m v1alpha1.Mount) bool {
	switch {
	case m.Workspace != nil:
		return refName(old.Workspace) == m.Workspace.Name
	case m.Snapshot != nil:
		return old.Workspace == "" && refName(old.Snapshot) == m.Snapshot.Name
	}
	isPlainCopy := old.Snapshot == "" && old.Workspace == ""
	return isCopyOnWrite(m.Grant()) && isPlainCopy && old.Base().SameContent(m.Grant().Base())
}

// mount returns the mount in the flags. Its commit may be a branch or a tag. The API server validates it too, but
// would name fields in place of flags.
func (g *grantOptions) mount(cmd *cobra.Command) (v1alpha1.Mount, error) {
	m, err := g.parseFlags(cmd)
	if err != nil {
		return v1alpha1.Mount{}, err
	}
	if problem := g.flagConflict(cmd, m); problem != "" {
		return v1alpha1.Mount{}, errors.New(problem)
	}
	m.Snapshot, m.Workspace = "", ""
	if m.Kind == grant.KindGit {
		m.Revision = anyCommit
	}
	m, err = grant.Clean(m)
	m.Revision = g.entry.Revision
	m.Snapshot = g.entry.Snapshot
	if g.size == "" {
		m.Size = 0 // the policy or the snapshot decides
	}
	return v1alpha1.MountOf(m), err
}

// parseFlags returns the flags as an entry. A copy of a snapshot has the kind empty, because its base is unknown.
func (g *grantOptions) parseFlags(cmd *cobra.Command) (grant.Mount, error) {
	m := g.entry
	m.Kind = g.kind
	m.AllowExec = !g.noExec
	if m.Snapshot != "" {
		namesBase := m.Source+m.Revision+m.Branch != "" || m.Depth != 0
		if cmd.Flags().Changed("kind") || namesBase {
			return m, errors.New("--snapshot cannot be combined with --kind, --source, --revision, --branch or --depth: the snapshot determines them")
		}
		m.Kind = grant.KindEmpty
	}
	if m.Workspace != "" && m.Source == "" && !cmd.Flags().Changed("kind") {
		m.Kind = grant.KindEmpty
	}
	info, _ := m.Kind.Info()
	m.Mode = cmp.Or(grant.Mode(g.mode), info.DefaultMode())
	if m.Workspace != "" && g.mode == "" {
		m.Mode = grant.CopyOnWrite
	}
	if _, err := grant.ParseOwner(m.Owner); m.Owner != "" && err != nil {
		return m, fmt.Errorf("--owner %.80q: %w", m.Owner, err)
	}
	if g.size != "" {
		size, err := sizeflag.Parse(g.size, "16Mi", "4Ti")
		if err != nil {
			return m, fmt.Errorf("--size %.80q: %w", g.size, err)
		}
		m.Size = size.Value()
	}
	if g.fileMode != "" {
		fileMode, err := strconv.ParseUint(g.fileMode, 8, 9)
		if err != nil || fileMode == 0 {
			return m, fmt.Errorf("--file-mode %.80q: must be octal, from 0001 to 0777, such as 0440", g.fileMode)
		}
		m.FileMode = fs.FileMode(fileMode)
	}
	return m, nil
}

// flagConflict describes a flag that is missing or invalid for the kind, or returns "".
func (g *grantOptions) flagConflict(cmd *cobra.Command, m grant.Mount) string {
	kind, _ := m.Kind.Info()
	lacksSource := m.Source == "" && m.Kind != grant.KindEmpty
	guessed := !cmd.Flags().Changed("kind")
	canBeWorkspace := kind.Snapshots && isCopyOnWrite(m) && !g.reset
	needsCopy := g.size != "" || g.reset || m.Snapshot != ""
	canHaveOwner := kind.CreatesSource || kind.NeedsCredentials || isCopyOnWrite(m)
	switch {
	case lacksSource && m.Target == "":
		return "nothing to mount: pass --source and --target"
	case lacksSource:
		return "--source is missing: the directory or address to mount"
	case m.Target == "":
		return "--target is missing: the name of the directory in the Pod"
	case guessed && urlLike.MatchString(m.Source):
		return "--source is a URL, not a directory on the shared volume: pass --kind git, bucket or nfs"
	case guessed && looksLikeImage(m.Source):
		return "--source looks like an image: pass --kind image, or --kind home for a directory on the shared volume"
	case m.Workspace == "" && g.takeover != "":
		return "--takeover requires --workspace"
	case m.Workspace == "" && g.acceptDamage != "":
		return "--accept-damage requires --workspace"
	case m.Workspace == "" && g.keep.history(cmd) != v1alpha1.History{}:
		return "--keep-last, --keep-hourly, --keep-daily and --history-budget require --workspace"
	case m.Workspace == "" && g.temporary:
		return "--temporary requires --workspace, with a name for it"
	case m.Workspace == "" && g.idleTTL != 0:
		return "--idle-ttl requires --workspace"
	case m.Workspace != "" && !canBeWorkspace:
		return "--workspace needs the mode cow and the kind git, image or empty, and cannot be reset: `node-mounts rewind` returns it to a checkpoint"
	case needsCopy && !isCopyOnWrite(m):
		return "--size, --reset and --snapshot require --mode cow"
	case kind.ReadOnly && kind.CopyOnWrite && m.Mode == grant.ReadWrite:
		return fmt.Sprintf("--mode rw: %s is never written to; --mode cow gives the Pod a writable copy", kind.Name)
	case kind.ReadOnly && m.Mode == grant.ReadWrite:
		return fmt.Sprintf("--mode rw: %s is always mounted read-only", kind.Name)
	case m.Kind != grant.KindGit && m.Revision != "":
		return "--revision requires --kind git"
	case m.Kind == grant.KindGit && m.Revision == "":
		return "--revision is missing: a commit ID, a branch, a tag or HEAD"
	case m.Kind != grant.KindSecret && g.fileMode != "":
		return "--file-mode requires --kind secret"
	case m.Owner != "" && !canHaveOwner:
		return "--owner requires --kind home, bucket, bridge or secret, or --mode cow"
	case m.Kind == grant.KindImage && m.Secret != "":
		return "--kind image pulls with the Pod's imagePullSecrets: omit --secret"
	case m.Secret != "" && v1alpha1.MountOf(m).Grant().Secret == "" && m.Snapshot == "":
		return fmt.Sprintf("--kind %s takes no credentials: omit --secret", kind.Name)
	case m.Kind == grant.KindBucket && m.Secret == "" && m.Mode != grant.ReadOnly:
		return "--secret is missing: a writable bucket needs the name of a Secret; `node-mounts secret` creates one. For a public bucket, pass --mode ro"
	}
	return ""
}
