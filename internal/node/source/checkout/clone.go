package checkout

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/panics"
)

// The phases of a clone, in their order.
const (
	PhaseWaiting    = "waiting"
	PhaseResolving  = "resolving"
	PhaseVerifying  = "proving" // that a credential opens a checkout that is there
	PhaseFetching   = "fetching"
	PhaseMeasuring  = "measuring"
	PhaseWriting    = "writing"
	PhasePublishing = "publishing"
)

// clone brings the revision into work/tree.
func (j *job) clone(ctx context.Context) error {
	ctx, stop := j.monitorUsage(ctx)
	defer stop()
	if err := j.store.admit(ctx, j); err != nil {
		return err
	}
	j.setPhase(PhaseFetching)
	if err := j.fetch(ctx); err != nil {
		return err
	}
	j.setPhase(PhaseMeasuring)
	if err := j.measureTree(ctx); err != nil {
		return err
	}
	j.setPhase(PhaseWriting)
	return j.git(ctx, nil, "-C", "tree", "checkout", "--quiet", "--detach", "--force", "--no-recurse-submodules", j.revision, "--")
}

// fetch asks for the commit itself. Some servers give none that is not the end of a
// branch unless they are told to; from those the branches and tags are fetched, deeper
// and deeper, until the commit is among what came. options narrow what comes with the
// commit.
func (j *job) fetch(ctx context.Context, options ...string) error {
	err := j.firstRequest(ctx, func(url string) []string { return fetchArguments("--depth=1", options, url, j.revision) })
	refused, ok := errors.AsType[*Error](err)
	if !ok || refused.Class != NotFound || !j.servesTipsOnly(refused) {
		return err
	}
	for _, depth := range []string{"--depth=50", "--depth=1000", "--unshallow"} {
		if err := j.gitRemote(ctx, fetchArguments(depth, options, j.url,
			"+refs/heads/*:refs/fetched/heads/*", "+refs/tags/*:refs/fetched/tags/*")...); err != nil {
			return err
		}
		if j.hasCommit(ctx) == nil {
			return nil
		}
		if err := context.Cause(ctx); err != nil {
			return err
		}
		// Without this file the whole history is here.
		if _, err := os.Lstat(j.dir("work/tree/.git/shallow")); errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return newError(NotFound, "the server gives no branch or tag that has this commit")
}

// servesTipsOnly tells a server that refuses a commit by its id from one that does not
// have it. Of the old protocol it is git here that says so, unless the server gives
// hidden tips: then, over ssh, the server's refusal is the same as for a commit that is
// nowhere (over https it looks further). JGit's, such as Gerrit's, refuses so in every
// protocol.
func (j *job) servesTipsOnly(refused *Error) bool {
	return strings.Contains(refused.Detail, "unadvertised object") ||
		strings.Contains(refused.Detail, refusedWant) ||
		j.remote.transport == overSSH && strings.Contains(refused.Detail, "not our ref")
}

func (j *job) hasCommit(ctx context.Context) error {
	return j.git(ctx, nil, "-C", "tree", "cat-file", "-e", j.revision+"^{commit}")
}

func fetchArguments(depth string, options []string, url string, wants ...string) []string {
	arguments := []string{"-C", "tree", "fetch", depth}
	arguments = append(arguments, options...)
	// Progress is a sign of life where a server thinks for long before it sends.
	arguments = append(arguments, "--no-tags", "--no-recurse-submodules", "--no-write-fetch-head", "--no-auto-maintenance", "--progress", "--", url)
	return append(arguments, wants...)
}

// verifyCredential has the server give this commit to this credential. That it names its branches
// to it proves nothing: some name them to anybody, and some give each branch to others.
// A server that knows filters sends the commit alone, another one all of it again.
func (j *job) verifyCredential(ctx context.Context) error {
	ctx, stop := j.monitorUsage(ctx)
	defer stop()
	j.setPhase(PhaseVerifying)
	if err := j.fetch(ctx, "--filter=tree:0"); err != nil {
		return err
	}
	if err := j.hasCommit(ctx); err != nil {
		return cmp.Or(context.Cause(ctx), error(newError(NotFound, "the server does not give the commit to this credential")))
	}
	return nil
}

// firstRequest is the first question to the server. Some redirect an address without ".git"
// to the one with it, and a redirect is not followed: that one is tried here, on
// the host that was checked.
func (j *job) firstRequest(ctx context.Context, arguments func(url string) []string) error {
	j.url = j.remote.url
	err := j.tryAddresses(ctx, arguments)
	if ClassOf(err) != AddressRefused || strings.HasSuffix(strings.TrimSuffix(j.url, "/"), ".git") {
		return err
	}
	// For the questions after this one. The key of the checkout stays that of the
	// address that was asked for.
	j.url = strings.TrimSuffix(j.url, "/") + ".git"
	return j.gitRemote(ctx, arguments(j.url)...)
}

// tryAddresses asks at the first address that answers, and leaves it pinned. curl does
// so by itself, ssh is told one address.
func (j *job) tryAddresses(ctx context.Context, arguments func(url string) []string) error {
	err := j.gitRemote(ctx, arguments(j.url)...)
	if j.remote.transport != overSSH {
		return err
	}
	for _, next := range j.addresses[1:] {
		// A server that has asked for the key is the server.
		if ClassOf(err) != Unreachable || j.credentialUsed.Load() || ctx.Err() != nil {
			return err
		}
		if err := os.WriteFile(j.dir("ssh_config"), []byte(j.sshConfig(next)), 0o644); err != nil {
			return storageError("prepare the checkout", err)
		}
		err = j.gitRemote(ctx, arguments(j.url)...)
	}
	return err
}

// measureTree adds up what the checkout will take before a byte of it is written: a
// few kilobytes of objects can describe thousands of millions of files.
func (j *job) measureTree(ctx context.Context) error {
	meter := treeMeter{limits: j.store.config.Limits}
	fetched, err := measure(j.dir("work"))
	if err != nil {
		return storageError("measure the checkout", err)
	}
	meter.usage = fetched
	// The first process of a pid namespace is not killed by SIGPIPE, and git goes on
	// after a failed write: nothing else would end the listing.
	ctx, meter.stop = context.WithCancel(ctx)
	defer meter.stop()
	err = j.git(ctx, &meter, "-C", "tree", "ls-tree", "-r", "-t", "-z", "--full-tree", "--format=%(objectsize)/%(path)", j.revision)
	return cmp.Or(meter.err, err)
}

// treeMeter reads what `ls-tree -r -t` says of each file and folder: "size/path<NUL>".
type treeMeter struct {
	usage

	limits Limits
	err    error // why the tree is not written out
	stop   context.CancelFunc
	// Of the entry that is being read: what has come of its size, and the lengths of its
	// path with a slash before it, and of the last name in that.
	size       int64
	path, name int
}

func (t *treeMeter) Write(p []byte) (int, error) {
	for _, b := range p {
		if err := t.read(b); err != nil {
			t.err = cmp.Or(t.err, err)
			t.stop()
			return 0, err
		}
	}
	return len(p), nil
}

func (t *treeMeter) read(b byte) error {
	switch {
	case b == 0:
		t.Inodes++
		t.Bytes += t.size
		t.size, t.path = 0, 0
		return t.limits.exceeded(t.usage)
	case b == '/':
		t.path++
		t.name = 0
	case t.path > 0:
		t.path++
		t.name++
	case b != '-': // which a folder has for a size
		t.size = 10*t.size + int64(b-'0')
	}
	if t.path > unix.PathMax || t.name > unix.NAME_MAX {
		return newError(Invalid, "the repository has a path longer than 4095 bytes, or a name longer than 255, which Linux cannot have")
	}
	return nil
}

// checkUsage measures the clone, and says why it may not go on.
func (j *job) checkUsage(ctx context.Context) error {
	used, err := measure(j.dir("work"))
	if err != nil {
		return nil //nolint:nilerr // a tree that changes while it is walked is measured again soon
	}
	j.bytes.Store(used.Bytes)
	if err := j.store.config.Limits.exceeded(used); err != nil {
		return err
	}
	return j.store.admit(ctx, j)
}

// monitorUsage ends the clone when its folder grows past a limit.
func (j *job) monitorUsage(ctx context.Context) (watched context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		timer := time.NewTimer(0)
		defer timer.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-timer.C:
			}
			start := time.Now()
			if err := panics.CatchAndLog(j.store.config.Log, func() error { return j.checkUsage(ctx) }); err != nil {
				cancel(err)
			}
			// Looking costs a tenth of the time at most.
			timer.Reset(max(200*time.Millisecond, 10*time.Since(start)))
		}
	}()
	return ctx, func() {
		cancel(nil)
		<-done
	}
}
