package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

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
	noExec                     bool

	file    string
	replace bool
	wait    waitFlags

	// notes explains how ambiguous sources were interpreted.
	notes []string
}

func newGrant() *cobra.Command {
	var g grantOptions
	cmd := &cobra.Command{
		Use:   "grant POD (--source SOURCE --target TARGET | -f FILE)",
		Short: "Mount directories into a running Pod",
		Long: `grant mounts a directory into a running Pod. Existing mounts are kept, except one with
the same target, which is replaced. If a flag or the file is invalid, nothing is changed.

With --wait it waits until the mounts are ready, or reports why they failed.

The file is JSON or YAML: a list of mounts, or an object with a "mounts" list. Each mount
has "source" and "target", and optionally "kind", "mode", "allow_exec", "revision", "secret"
and "owner". Without a kind, the source is an existing directory on the shared volume.`,
		Example: `  node-mounts grant sandbox --source home/users/ada --target ada --wait
  node-mounts grant sandbox --kind shared-folder --source datasets/penguins --target penguins
  node-mounts grant sandbox --kind secret --source sandbox-keys --target keys
  echo '[{"kind": "files", "source": "home/users/ada", "target": "ada"}]' | node-mounts grant sandbox -f - --replace`,
		Args: argsBetween(1, 1, "a POD"),
		RunE: func(cmd *cobra.Command, args []string) error { return g.run(cmd, args[0]) },
	}
	f := cmd.Flags()
	f.StringVar(&g.source, "source", "", "what to mount: a directory on the shared volume, or the address or name that the kind requires")
	f.StringVar(&g.target, "target", "", "name of the directory in the Pod")
	f.StringVar(&g.kind, "kind", string(grant.KindFiles), `kind: `+kindNames())
	f.StringVar(&g.mode, "mode", "", "rw or ro (default: ro for shared-folder, git and secret, otherwise rw)")
	f.BoolVar(&g.noExec, "no-exec", false, "mount with noexec")
	f.StringVar(&g.revision, "revision", "", "commit ID, for kind git")
	f.StringVar(&g.secret, "secret", "", "name of a Secret owned by the Pod, for kinds that need credentials; omit it for a public bucket with --mode ro")
	f.StringVar(&g.owner, "owner", "", "UID:GID of a new home folder, or of the files of a bucket or bridge (default: the Pod's user and group)")
	f.StringVarP(&g.file, "filename", "f", "", "file with the mounts, - for standard input")
	f.BoolVar(&g.replace, "replace", false, "replace the whole grant, revoking the Pod's other mounts")
	g.wait.addFlags(cmd)
	g.addFlags(cmd)
	g.format.addFlag(cmd, formatTable, formatWide, formatJSON, formatYAML)
	completeFilename(cmd, "filename")
	complete(cmd, "kind", strings.Split(kindNames(), ", ")...)
	complete(cmd, "mode", string(grant.ReadOnly), string(grant.ReadWrite))
	cmd.ValidArgsFunction = g.completePod(anyPod, nil)
	return cmd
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
	for _, note := range g.notes {
		fmt.Fprintln(cmd.ErrOrStderr(), cmdline.Sanitize(note))
	}
	s, pod, err := g.connectToPod(arg)
	if err != nil {
		return err
	}
	ctx, cancel := g.wait.withTimeout(cmd.Context())
	defer cancel()
	write := s.grants.Add
	if g.replace {
		write = s.grants.Grant
	}
	req, err := write(ctx, pod, mounts...)
	if err != nil {
		return s.wrapTimeout(cmd.Context(), ctx, pod, g.wait.timeout, s.withReplaceHint(pod, err))
	}
	var targets []string
	for _, m := range mounts {
		targets = append(targets, m.Target)
	}
	w := expectation{request: req, timeout: g.wait.timeout}
	if !g.replace {
		w.mounted = targets
	}
	return s.printOrWait(ctx, cmd, g.format, g.wait, w, "granted "+strings.Join(targets, ", "))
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

// mounts returns the validated mounts from the flags or the file.
func (g *grantOptions) mounts(cmd *cobra.Command) ([]grant.Mount, error) {
	if g.file == "" {
		switch {
		case g.source == "" && g.target == "":
			return nil, cmdline.Usage(errors.New("nothing to mount: pass --source and --target, or -f"), "")
		case g.source == "":
			return nil, cmdline.Usage(errors.New("--source is missing: the directory or address to mount"), "")
		case g.target == "":
			return nil, cmdline.Usage(errors.New("--target is missing: the name of the directory in the Pod"), "")
		}
		if !cmd.Flags().Changed("kind") && strings.Contains(g.source, ":/") {
			return nil, cmdline.Usage(errors.New("--source is a URL, not a directory on the shared volume: pass --kind git, cloud-storage or nfs"), "")
		}
		return g.mountFromFlags()
	}
	var given []string
	for _, name := range []string{"source", "target", "kind", "mode", "no-exec", "revision", "secret", "owner"} {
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
	kind := grant.Kind(strings.TrimSpace(g.kind))
	info, ok := kind.Info()
	if !ok {
		return nil, cmdline.Usage(fmt.Errorf("--kind %.80q: must be one of %s, or \"\"", g.kind, kindNames()), "")
	}
	if mode := strings.ToLower(strings.TrimSpace(g.mode)); mode != "" && mode != string(grant.ReadOnly) && mode != string(grant.ReadWrite) {
		return nil, cmdline.Usage(fmt.Errorf("--mode %.80q: must be one of %s, %s", g.mode, grant.ReadWrite, grant.ReadOnly), "")
	}
	if _, err := grant.ParseOwner(g.owner); g.owner != "" && err != nil {
		return nil, cmdline.Usage(fmt.Errorf("--owner %.80q: %w", g.owner, err), "")
	}
	m := grant.Mount{
		Kind: kind, Source: g.source, Target: g.target, Mode: cmp.Or(grant.Mode(g.mode), info.DefaultMode()),
		AllowExec: !g.noExec, Revision: g.revision, Secret: g.secret, Owner: g.owner,
	}
	if problem := g.flagConflict(info); problem != "" {
		return nil, cmdline.Usage(errors.New(problem), "")
	}
	m, err := grant.Clean(m)
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok && refusal.Key == "#0" { // the entry's index means nothing on the command line
		refusal.Key = "--target"
	}
	if err != nil {
		return nil, cmdline.Usage(err, "")
	}
	g.notes = noteAbsoluteSource(nil, g.source, m)
	return []grant.Mount{m}, nil
}

// flagConflict describes a flag that is missing or invalid for the kind, or returns "".
func (g *grantOptions) flagConflict(kind grant.KindInfo) string {
	switch {
	case kind.ReadOnly && strings.EqualFold(strings.TrimSpace(g.mode), string(grant.ReadWrite)):
		return fmt.Sprintf("--mode rw: %s is always mounted read-only", kind.Kind)
	case kind.Delivery != grant.DeliveryMaterialize && g.revision != "":
		return "--revision requires --kind git"
	case g.owner != "" && !hasOwner(kind):
		return "--owner requires --kind files, cloud-storage or local-bridge"
	case kind.Kind == grant.KindSecret && g.secret != "":
		return "--kind secret takes the Secret's name in --source: omit --secret"
	case kind.Kind == grant.KindCloudStorage && g.secret == "":
		if !strings.EqualFold(strings.TrimSpace(g.mode), string(grant.ReadOnly)) {
			return "--secret is missing: a writable bucket needs the name of a Secret; `node-mounts secret` creates one. For a public bucket, pass --mode ro"
		}
	case kind.Kind != grant.KindSecret && kind.NeedsCredentials && g.secret == "":
		return fmt.Sprintf("--secret is missing: %s needs the name of a Secret; `node-mounts secret` creates one", kind.Kind)
	}
	return ""
}

// hasOwner reports whether a grant of this kind can choose the owner of its files.
func hasOwner(kind grant.KindInfo) bool {
	return kind.CreatesSource || kind.Delivery == grant.DeliveryProcess
}
