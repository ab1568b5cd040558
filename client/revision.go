package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

var (
	commitID = regexp.MustCompile(`^[0-9a-f]{40}$`)
	// invalidRef matches what ls-remote would take for an option or a wildcard. See git-check-ref-format(1).
	invalidRef = regexp.MustCompile(`^$|^-|[\pC\pZ~^:?*[\\]`)
	// urlCredentials matches the userinfo and the query of a URL, which git's configuration may have added.
	urlCredentials = regexp.MustCompile(`(://)\S*@|\?[^\s']+`)
	// webPage matches the address of a forge's page for a branch, a file or a change. The group is the repository.
	webPage = regexp.MustCompile(`^(https://[^/]+/[^/]+/.+?)/(-|tree|blob|src|commits?|pulls?)/`)
	// droppedConnection matches the messages of git, curl and ssh for a connection that ended early.
	droppedConnection = regexp.MustCompile(`(?i)reset by peer|connection (was )?(reset|closed)|hung up|empty reply|early eof|unexpected (eof|disconnect)|non-properly terminated`)
)

// ResolveRevision returns m with a commit ID, if its Git.Commit is a branch, a tag, HEAD or a full ref name. It runs the
// caller's git, with their credentials and configuration, and retries one dropped connection.
//
// A writable copy starts on the branch that was named. If one of current is a copy of that branch at the same target,
// its commit is kept although the branch may have moved: another commit would be another copy, without the changes.
func ResolveRevision(ctx context.Context, m v1alpha1.Mount, current ...v1alpha1.Mount) (v1alpha1.Mount, error) {
	if m.Git == nil {
		return m, nil
	}
	m.Git = m.Git.DeepCopy()
	cleanAddresses(m)
	if commitID.MatchString(m.Git.Commit) {
		return m, nil
	}
	// git would also accept a local path, or a transport that runs a command.
	if _, err := grant.Clean(grant.Mount{Kind: grant.KindGit, Source: m.Git.URL, Target: m.Target, Revision: v1alpha1.UnresolvedCommit}); err != nil {
		return m, err
	}
	commit, branch, err := lookUpRevision(ctx, m.Git.URL, m.Git.Commit)
	if err != nil {
		return m, fmt.Errorf("resolve the revision %.80q (a full commit ID needs no lookup): %w", m.Git.Commit, err)
	}
	m.Git.Commit = commit
	if m.CopyOnWrite == nil || branch == "" {
		return m, nil
	}
	m.Git.Branch = cmp.Or(m.Git.Branch, branch)
	for _, old := range current {
		if old.Target != m.Target || old.Git == nil {
			continue
		}
		staysOnBranch := old.Git.Branch == branch && m.Git.Branch == branch
		if old.Git.URL == m.Git.URL && staysOnBranch {
			m.Git.Commit = old.Git.Commit
		}
	}
	return m, nil
}

// lookUpRevision returns the commit of a name, and its branch unless it is a tag.
func lookUpRevision(ctx context.Context, url, name string) (commit, branch string, err error) {
	if invalidRef.MatchString(name) {
		return "", "", errors.New("it is not a valid name of a branch or tag")
	}
	refs := []string{"refs/heads/" + name, "refs/tags/" + name}
	if name == "HEAD" || strings.HasPrefix(name, "refs/") {
		refs = []string{name}
	}
	listed, err := listRemote(ctx, url, refs)
	if err != nil && droppedConnection.MatchString(err.Error()) {
		listed, err = listRemote(ctx, url, refs)
	}
	if page := webPage.FindStringSubmatch(url); err != nil && page != nil {
		err = fmt.Errorf("%w; this looks like the address of a web page, not of a repository: use %s, with the branch as the revision", err, page[1])
	}
	if err != nil {
		return "", "", err
	}
	for _, ref := range refs {
		id := cmp.Or(listed[ref+peeledSuffix], listed[ref])
		if id == "" {
			continue
		}
		if commit != "" && id != commit {
			return "", "", fmt.Errorf("%s has a branch and a tag of that name: write %s", url, strings.Join(refs, " or "))
		}
		commit = id
		fullName := cmp.Or(listed[ref+symbolicSuffix], ref)
		if short, isBranch := strings.CutPrefix(fullName, "refs/heads/"); isBranch {
			branch = short
		}
	}
	switch {
	case commit == "":
		return "", "", missingRevision(ctx, url, name)
	case !commitID.MatchString(commit):
		return "", "", fmt.Errorf("%.80q is not a SHA-1 commit ID: other object formats cannot be mounted", commit)
	}
	return commit, branch, nil
}

// missingRevision explains why a repository lacks a name.
func missingRevision(ctx context.Context, url, name string) error {
	all, err := listRemote(ctx, url, []string{"refs/heads/*", "refs/tags/*"})
	switch {
	case err == nil && len(all) == 0:
		return fmt.Errorf("%s is empty: push a first commit, or start without a repository and run git clone there", url)
	case name == "HEAD":
		return fmt.Errorf("%s has no default branch: name a branch, which git ls-remote lists", url)
	}
	return fmt.Errorf("%s has no such branch or tag: git ls-remote lists them", url)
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
		return nil, errors.New("git is not installed")
	case ctx.Err() != nil:
		return nil, fmt.Errorf("git ls-remote %s: %w", url, ctx.Err())
	case err != nil && !errors.Is(err, exec.ErrWaitDelay):
		return nil, fmt.Errorf("git ls-remote, with your own credentials and not the mount's Secret: %s (%w)",
			urlCredentials.ReplaceAllString(strings.TrimSpace(stderr.String()), "$1"), err)
	}
	listed := map[string]string{}
	for line := range strings.Lines(string(out)) {
		id, ref, _ := strings.Cut(strings.TrimSpace(line), "\t")
		if target, isSymbolic := strings.CutPrefix(id, "ref: "); isSymbolic {
			listed[ref+symbolicSuffix] = target
		} else {
			listed[ref] = id
		}
	}
	return listed, nil
}
