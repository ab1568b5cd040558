package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

const (
	commitIDLength = 40
	commitIDHint   = "a full commit ID, of 40 lower-case hex digits, needs no lookup"
)

func isCommitID(revision string) bool {
	return len(revision) == commitIDLength && strings.Trim(revision, "0123456789abcdef") == ""
}

// revision is a commit, and the branch by which it was named, if any.
type revision struct{ commit, branch string }

// resolveRevision returns the commit of a branch, a tag, HEAD or a full ref name. It runs the user's
// git, so that their credentials and configuration apply. url must have passed grant.Clean.
func resolveRevision(ctx context.Context, url, name string) (revision, error) {
	// ls-remote would treat some of these as wildcards. See git-check-ref-format(1).
	if strings.HasPrefix(name, "-") || strings.ContainsAny(name, ` ~^:?*[\`) || cmdline.Sanitize(name) != name {
		return revision{}, cmdline.WithHint(fmt.Errorf("the revision %.80q is not a valid name of a branch or tag", name), commitIDHint)
	}
	refs := []string{"refs/heads/" + name, "refs/tags/" + name}
	if name == "HEAD" || strings.HasPrefix(name, "refs/") {
		refs = []string{name}
	}
	listed, err := listRemote(ctx, url, refs)
	if err != nil {
		return revision{}, fmt.Errorf("resolve the revision %s: %w", name, err)
	}
	var commit, branch string
	for _, ref := range refs {
		id := cmp.Or(listed[ref+peeledSuffix], listed[ref])
		if id != "" && commit != "" && id != commit {
			return revision{}, cmdline.WithHint(fmt.Errorf("the revision %s is ambiguous: %s has a branch and a tag of that name", name, url),
				"write "+strings.Join(refs, " or "))
		}
		commit = cmp.Or(commit, id)
		if short, isBranch := strings.CutPrefix(cmp.Or(listed[ref+symbolicSuffix], ref), "refs/heads/"); isBranch && id != "" {
			branch = short
		}
	}
	switch {
	case commit == "":
		return revision{}, cmdline.WithHint(fmt.Errorf("%s has no branch or tag %s", url, name), "`git ls-remote "+shellQuote(url)+"` lists them; "+commitIDHint)
	case !isCommitID(commit):
		return revision{}, fmt.Errorf("the revision %s is %.80q, which is not a SHA-1 commit ID: other object formats cannot be mounted", name, commit)
	}
	return revision{commit, branch}, nil
}

// peeledSuffix marks the line of ls-remote with the commit that an annotated tag points to.
const peeledSuffix = "^{}"

// symbolicSuffix marks the entry of listRemote with the ref that a symbolic ref points to.
const symbolicSuffix = "^ref"

// listRemote returns object IDs by ref name. It may return other refs too, because ls-remote
// matches the ends of names.
func listRemote(ctx context.Context, url string, refs []string) (map[string]string, error) {
	args := []string{"ls-remote", "--symref", "--", url}
	for _, ref := range refs {
		args = append(args, ref, ref+peeledSuffix)
	}
	var stderr bytes.Buffer
	git := exec.CommandContext(ctx, "git", args...)
	git.Stderr = &stderr
	git.WaitDelay = time.Second // ssh can outlive git, and keep the pipes open
	out, err := git.Output()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return nil, cmdline.WithHint(errors.New("git is not installed"), "install git; "+commitIDHint)
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return nil, cmdline.Timeout(fmt.Errorf("git ls-remote: %w", ctx.Err()), "check that this machine reaches "+url+", or raise --timeout")
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil && !errors.Is(err, exec.ErrWaitDelay):
		return nil, cmdline.WithHint(fmt.Errorf("git ls-remote: %s (%w)", bytes.TrimSpace(stderr.Bytes()), err),
			"this uses your own credentials, not the Pod's Secret; "+commitIDHint)
	}
	listed := map[string]string{}
	for line := range strings.Lines(string(out)) {
		id, ref, _ := strings.Cut(strings.TrimSpace(line), "\t")
		if target, isSymbolic := strings.CutPrefix(id, "ref: "); isSymbolic {
			id, ref = target, ref+symbolicSuffix
		}
		listed[ref] = id
	}
	return listed, nil
}
