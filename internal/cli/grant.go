package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// grantOptions holds the flags of the grant command.
type grantOptions struct {
	clusterFlags
	format outputFormat

	source, target, kind, mode string
	revision, secret, owner    string
	size, snapshot, branch     string
	depth                      int
	noExec                     bool

	file    string
	policy  string
	replace bool
	reset   bool
	wait    waitFlags

	// notes explains how ambiguous sources were interpreted.
	notes []string
}

func newGrant() *cobra.Command {
	var g grantOptions
	cmd := &cobra.Command{
		Use:   "grant POD (--source SOURCE --target TARGET | --snapshot NAME --target TARGET | -f FILE)",
		Short: "Mount directories into a running Pod",
		Long: `grant mounts a directory into a running Pod. Existing mounts are kept, except one with
the same target, which is replaced. If a flag or the file is invalid, nothing is changed.

With --wait it waits until the mounts are ready, or reports why they failed.

--kind volume mounts a PersistentVolumeClaim of the Pod's namespace (CLAIM or CLAIM/PATH).
--kind image mounts the files of an OCI image, pulled with the Pod's imagePullSecrets. Both
wait for a holder Pod to start on the node; for an image, --timeout defaults to 10m.

With --mode cow the Pod gets a private, writable copy of a repository, an image or a
shared-folder, or with --kind empty a scratch directory. The changes last until the target
is revoked or the Pod ends. --snapshot starts from a snapshot, whose base is the default
source. Granting the same again keeps the changes, and so does replacing an image's tag with
its digest; another base, snapshot or owner needs --reset.

If you may not write grants, or pass --policy, each mount becomes a PodMounts in your name,
under a MountPolicy that allows it; "node-mounts can-i" lists those. You can then replace
only your own mounts.

Your own git and credentials resolve a branch or tag in --revision; a copy starts on that branch.

The file is JSON or YAML: a list of mounts, or an object with a "mounts" list. Each mount
has "source" and "target", and optionally "kind", "mode", "allow_exec", "revision", "secret",
"owner", "size", "snapshot", "branch" and "depth". Without a kind or a snapshot, the source is
an existing directory on the shared volume.`,
		Example: `  node-mounts grant sandbox --source home/users/ada --target ada --wait
  node-mounts grant sandbox --kind shared-folder --source datasets/penguins --target penguins
  node-mounts grant sandbox --kind secret --source sandbox-keys --target keys
  node-mounts grant sandbox --kind volume --source ada-data/projects --target projects --wait
  node-mounts grant sandbox --kind image --source ghcr.io/acme/tools:v1 --target tools --wait
  node-mounts grant sandbox --kind git --source https://github.com/acme/app --revision main --mode cow --target app
  node-mounts grant sandbox --snapshot deps-installed --target app
  node-mounts grant sandbox --kind empty --size 10Gi --target scratch
  echo '[{"kind": "files", "source": "home/users/ada", "target": "ada"}]' | node-mounts grant sandbox -f - --replace`,
		Args: argsBetween(1, 1, "a POD"),
		RunE: func(cmd *cobra.Command, args []string) error { return g.run(cmd, args[0]) },
	}
	f := cmd.Flags()
	f.StringVar(&g.source, "source", "", "what to mount: a directory on the shared volume, or the address or name that the kind requires")
	f.StringVar(&g.target, "target", "", "name of the directory in the Pod")
	f.StringVar(&g.kind, "kind", string(grant.KindFiles), `kind: `+kindNames())
	f.StringVar(&g.mode, "mode", "", "rw, ro or cow (default: cow for empty and with --snapshot, ro for shared-folder, git, image and secret, otherwise rw)")
	f.BoolVar(&g.noExec, "no-exec", false, "mount with noexec")
	g.addGitFlags(cmd)
	f.StringVar(&g.size, "size", "", "disk space for the changes, with --mode cow (default: the current size, or "+grant.FormatSize(grant.DefaultSize)+")")
	f.StringVar(&g.snapshot, "snapshot", "", "name of a MountSnapshot in the Pod's namespace to start from")
	f.BoolVar(&g.reset, "reset", false, "discard the changes in the granted copy-on-write mounts, so that their base may change")
	f.StringVar(&g.secret, "secret", "", "name of a Secret owned by the Pod, for kinds that need credentials; omit it for a public bucket with --mode ro")
	f.StringVar(&g.owner, "owner", "", "UID:GID of a new home folder, or of the files of a bucket, bridge or copy (default: the Pod's user and group)")
	f.StringVarP(&g.file, "filename", "f", "", "file with the mounts, - for standard input")
	f.BoolVar(&g.replace, "replace", false, "replace the whole grant, revoking the Pod's other mounts")
	addPolicyFlag(cmd, &g.policy)
	g.wait.addFlags(cmd)
	g.addFlags(cmd)
	g.format.addFlag(cmd, formatTable, formatWide, formatJSON, formatYAML)
	completeFilename(cmd, "filename")
	complete(cmd, "kind", strings.Split(kindNames(), ", ")...)
	complete(cmd, "mode", string(grant.ReadOnly), string(grant.ReadWrite), string(grant.CopyOnWrite))
	completeWith(cmd, "source", g.sourceNames)
	completeWith(cmd, "snapshot", g.snapshotNames)
	cmd.ValidArgsFunction = g.completePod(anyPod, nil)
	return cmd
}

func (g *grantOptions) addGitFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&g.revision, "revision", "", "commit ID, branch, tag or HEAD, for kind git")
	f.StringVar(&g.branch, "branch", "", "branch that a copy of a repository starts on (default: the one in --revision)")
	f.IntVar(&g.depth, "depth", 0, "number of commits of history in a copy of a repository (default: all)")
}

// sourceNames completes --source, for the one kind whose sources can be listed.
func (g *grantOptions) sourceNames(ctx context.Context) []string {
	if g.kind != string(grant.KindVolume) {
		return nil
	}
	return g.claimNames(ctx)
}

// kindNames returns the comma-separated kinds that --kind offers.
func kindNames() string {
	var names []string
	for _, k := range grant.Kinds() {
		if k.Kind != grant.KindPlain {
			names = append(names, string(k.Kind))
		}
	}
	return strings.Join(names, ", ")
}

func (g *grantOptions) run(cmd *cobra.Command, arg string) error {
	if err := g.wait.validate(cmd); err != nil {
		return err
	}
	mounts, err := g.mounts(cmd)
	if err != nil {
		return err
	}
	if g.reset && !slices.ContainsFunc(mounts, isCopyOnWrite) {
		return cmdline.Usage(errors.New("--reset requires a mount with the mode cow"), "")
	}
	for _, note := range g.notes {
		fmt.Fprintln(cmd.ErrOrStderr(), cmdline.Sanitize(note))
	}
	s, pod, err := g.connectToPod(arg)
	if err != nil {
		return err
	}
	if !cmd.Flags().Changed("timeout") && slices.ContainsFunc(mounts, isImage) {
		g.wait.timeout = defaultPullWait
	}
	ctx, cancel := g.wait.withTimeout(cmd.Context())
	defer cancel()
	if err := g.resolveNames(ctx, cmd.ErrOrStderr(), s, pod, mounts); cmdline.ExitCode(err) == cmdline.ExitTimeout {
		return err
	} else if err != nil {
		return s.wrapTimeout(cmd.Context(), ctx, pod, g.wait.timeout, err)
	}
	var targets []string
	w := expectation{timeout: g.wait.timeout}
	for _, m := range mounts {
		targets = append(targets, m.Target)
		if g.reset && isCopyOnWrite(m) {
			w.reset = append(w.reset, m.Target)
		}
	}
	if err := s.refusePendingSnapshots(ctx, pod, w.reset); err != nil {
		return err
	}
	if w.request, err = g.write(ctx, s, pod, mounts); cmdline.ExitCode(err) == cmdline.ExitTimeout {
		return err
	} else if err != nil {
		return s.wrapTimeout(cmd.Context(), ctx, pod, g.wait.timeout, s.withReplaceHint(pod, err))
	}
	if !g.replace {
		w.mounted = targets
	}
	return s.printOrWait(ctx, cmd, g.format, g.wait, w, "granted "+strings.Join(targets, ", "))
}

// write grants mounts directly, or else through the caller's own objects.
func (g *grantOptions) write(ctx context.Context, s *session, pod client.PodRef, mounts []grant.Mount) (client.Request, error) {
	if g.policy != "" {
		return g.grantOwn(ctx, s, pod, mounts, nil)
	}
	req, err := s.grants.Update(ctx, pod, func(p *corev1.Pod) (string, error) {
		pod.UID = p.UID
		return g.annotation(s, p, mounts)
	})
	if errors.Is(err, errManagedCopy) { // nothing was sent, and the copy may be the caller's own
		err = cmp.Or(s.writeRefusal(ctx, pod), err)
	}
	if s.isWriteRefused(err) {
		return g.grantOwn(ctx, s, pod, mounts, err)
	}
	return req, err
}

// annotation returns the Pod's grant annotation with mounts.
func (g *grantOptions) annotation(s *session, p *corev1.Pod, mounts []grant.Mount) (text string, err error) {
	entries := make([]grant.Mount, len(mounts))
	for i, m := range mounts {
		if old, err := client.CopyOnWriteMount(p.Annotations[s.names.Mounts], m.Target); err == nil && isCopyOnWrite(m) && g.file+g.size == "" {
			m.Size = old.Size
		}
		if entries[i], err = s.keepChanges(p, m, g.reset); err != nil {
			return "", err
		}
	}
	if g.replace {
		return grant.Encode(entries)
	}
	return grant.Merge(p.Annotations[s.names.Mounts], entries)
}

// withReplaceHint suggests --replace if err means that the Pod's grant annotation is invalid.
func (s *session) withReplaceHint(pod client.PodRef, err error) error {
	if errors.Is(err, client.ErrUnreadableGrant) {
		return cmdline.WithHint(err, "`node-mounts grant "+s.podArgs(pod)+" -f FILE --replace` replaces the whole grant")
	}
	return err
}

// printOrWait reports a grant that was just written: with --wait it waits for the status and prints
// that, otherwise it prints what, a summary of the change.
func (s *session) printOrWait(ctx context.Context, cmd *cobra.Command, format outputFormat, wait waitFlags, w expectation, what string) error {
	noteLostChanges(cmd.ErrOrStderr(), w.request)
	s.warnPodMounts(ctx, cmd, w.request)
	if wait.wait {
		return s.waitAndPrint(ctx, cmd, format, w)
	}
	if format.structured() {
		return writeDocument(cmd.OutOrStdout(), format, newResult(w.request, nil))
	}
	_, err := fmt.Fprintf(cmd.OutOrStdout(), "pod/%s %s (hash %s)\n", w.request.Name, what, w.request.Hash)
	return err
}

// mounts returns the validated mounts from the flags or the file. They may still have names for
// resolveNames.
func (g *grantOptions) mounts(cmd *cobra.Command) ([]grant.Mount, error) {
	if g.file == "" {
		if g.snapshot != "" && !cmd.Flags().Changed("kind") {
			g.kind = "" // the snapshot's
		}
		lacksSource := g.source == "" && g.snapshot == "" && strings.TrimSpace(g.kind) != string(grant.KindEmpty)
		switch {
		case lacksSource && g.target == "":
			return nil, cmdline.Usage(errors.New("nothing to mount: pass --source and --target, or -f"), "")
		case lacksSource:
			return nil, cmdline.Usage(errors.New("--source is missing: the directory or address to mount"), "")
		case g.target == "":
			return nil, cmdline.Usage(errors.New("--target is missing: the name of the directory in the Pod"), "")
		}
		if !cmd.Flags().Changed("kind") && g.snapshot == "" && strings.Contains(g.source, ":/") {
			return nil, cmdline.Usage(errors.New("--source is a URL, not a directory on the shared volume: pass --kind git, cloud-storage or nfs"), "")
		}
		if !cmd.Flags().Changed("kind") && looksLikeImage(g.source) {
			return nil, cmdline.Usage(errors.New("--source looks like an image: pass --kind image, or --kind files for a directory on the shared volume"), "")
		}
		return g.mountFromFlags()
	}
	var given []string
	for _, name := range []string{"source", "target", "kind", "mode", "no-exec", "revision", "secret", "owner", "size", "snapshot", "branch", "depth"} {
		if cmd.Flags().Changed(name) {
			given = append(given, "--"+name)
		}
	}
	if len(given) > 0 {
		return nil, cmdline.Usage(fmt.Errorf("-f cannot be combined with %s", strings.Join(given, ", ")), "")
	}
	text, err := readInput(cmd.InOrStdin(), g.file, grant.MaxAnnotationBytes, "-f takes a file with the mounts, or - for standard input")
	if errors.Is(err, errTooLarge) {
		return nil, fmt.Errorf("%s exceeds the size limit of an annotation", g.file)
	}
	if err != nil {
		return nil, err
	}
	mounts, notes, err := parseMounts(text)
	g.notes = notes
	if err != nil {
		return nil, fmt.Errorf("%s: %w", g.file, err)
	}
	if len(mounts) == 0 {
		return nil, cmdline.WithHint(fmt.Errorf("%s has no mounts", g.file), "`node-mounts revoke POD --all` revokes everything")
	}
	return mounts, nil
}

func (g *grantOptions) mountFromFlags() ([]grant.Mount, error) {
	written := grant.Mount{
		Kind: grant.Kind(strings.TrimSpace(g.kind)), Source: g.source, Target: g.target, Mode: grant.Mode(strings.ToLower(strings.TrimSpace(g.mode))),
		AllowExec: !g.noExec, Revision: strings.TrimSpace(g.revision), Secret: g.secret, Owner: g.owner, Snapshot: strings.TrimSpace(g.snapshot),
		Branch: g.branch, Depth: g.depth,
	}
	m := withPlaceholders(written)
	info, ok := m.Kind.Info()
	if !ok {
		return nil, cmdline.Usage(fmt.Errorf("--kind %.80q: must be one of %s, or \"\"", g.kind, kindNames()), "")
	}
	if m.Mode = cmp.Or(m.Mode, info.DefaultMode()); m.Mode != grant.ReadOnly && m.Mode != grant.ReadWrite && m.Mode != grant.CopyOnWrite {
		return nil, cmdline.Usage(fmt.Errorf("--mode %.80q: must be one of %s, %s, %s", g.mode, grant.ReadWrite, grant.ReadOnly, grant.CopyOnWrite), "")
	}
	_, err := grant.ParseOwner(g.owner)
	if g.owner != "" && err != nil {
		return nil, cmdline.Usage(fmt.Errorf("--owner %.80q: %w", g.owner, err), "")
	}
	if m.Size, err = grant.ParseSize(g.size); g.size != "" && err != nil {
		return nil, cmdline.Usage(fmt.Errorf("--size %.80q: %w", g.size, err), "")
	}
	if problem := cmp.Or(g.copyFlagConflict(m), g.flagConflict(info, m)); problem != "" {
		return nil, cmdline.Usage(errors.New(problem), "")
	}
	m, err = grant.Clean(m)
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok && refusal.Key == "#0" { // the entry's index means nothing on the command line
		refusal.Key = "--target"
	}
	if err != nil {
		return nil, cmdline.Usage(err, "")
	}
	g.notes = noteAbsoluteSource(nil, g.source, m)
	return []grant.Mount{withoutPlaceholders(m, written)}, nil
}

// copyFlagConflict describes an invalid use of --size or --snapshot, or returns "".
func (g *grantOptions) copyFlagConflict(m grant.Mount) string {
	switch {
	case g.size != "" && !isCopyOnWrite(m):
		return "--size requires --mode cow"
	case g.snapshot == "":
		return ""
	case !isCopyOnWrite(m):
		return "--snapshot requires --mode cow, which is its default"
	case len(validation.IsDNS1123Subdomain(strings.TrimSpace(g.snapshot))) > 0:
		return fmt.Sprintf("--snapshot %.80q is not a valid snapshot name", g.snapshot)
	case g.source == "" && hasRevisionName(m):
		return "a branch or tag in --revision requires --source: omit both to use the snapshot's commit"
	}
	return ""
}

// flagConflict describes a flag that is missing or invalid for the kind, or returns "".
func (g *grantOptions) flagConflict(kind grant.KindInfo, m grant.Mount) string {
	switch {
	case kind.ReadOnly && kind.CopyOnWrite && m.Mode == grant.ReadWrite:
		return fmt.Sprintf("--mode rw: %s is never written to; --mode cow gives the Pod a writable copy", kind.Kind)
	case kind.ReadOnly && m.Mode == grant.ReadWrite:
		return fmt.Sprintf("--mode rw: %s is always mounted read-only", kind.Kind)
	case kind.Delivery != grant.DeliveryMaterialize && g.revision != "":
		return "--revision requires --kind git"
	case kind.Kind == grant.KindGit && m.Revision == "":
		return "--revision is missing: a commit ID, a branch, a tag or HEAD"
	case g.owner != "" && !hasOwner(kind, m.Mode):
		return "--owner requires --kind files, cloud-storage or local-bridge, or --mode cow"
	case kind.Kind == grant.KindSecret && g.secret != "":
		return "--kind secret takes the Secret's name in --source: omit --secret"
	case kind.Kind == grant.KindImage && g.secret != "":
		return "--kind image pulls with the Pod's imagePullSecrets: omit --secret"
	case kind.Kind == grant.KindVolume && g.secret != "":
		return "--kind volume uses the credentials of its PersistentVolume: omit --secret"
	case kind.Kind == grant.KindCloudStorage && g.secret == "":
		if m.Mode != grant.ReadOnly {
			return "--secret is missing: a writable bucket needs the name of a Secret; `node-mounts secret` creates one. For a public bucket, pass --mode ro"
		}
	case kind.Kind != grant.KindSecret && kind.NeedsCredentials && g.secret == "":
		return fmt.Sprintf("--secret is missing: %s needs the name of a Secret; `node-mounts secret` creates one", kind.Kind)
	}
	return ""
}

// hasOwner reports whether a grant of this kind and mode can choose the owner of its files.
func hasOwner(kind grant.KindInfo, mode grant.Mode) bool {
	return kind.CreatesSource || kind.Delivery == grant.DeliveryProcess || mode == grant.CopyOnWrite
}
