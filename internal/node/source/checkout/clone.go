package checkout

import (
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// The phases of a clone, in order.
const (
	PhaseWaiting    = "waiting"
	PhaseResolving  = "resolving"
	PhaseVerifying  = "verifying" // checking a credential for a cached checkout
	PhaseFetching   = "fetching"
	PhaseMeasuring  = "measuring"
	PhaseWriting    = "writing"
	PhasePublishing = "publishing"
)

// clone fetches the revision and checks it out in work/tree.
func (j *job) clone(ctx context.Context) (err error) {
	ctx, stop := j.monitorUsage(ctx)
	defer stop()
	if err := j.admit(usage{}); err != nil {
		return err
	}
	j.setPhase(PhaseFetching)
	if err := j.fetchHistory(ctx); err != nil {
		return err
	}
	j.setPhase(PhaseMeasuring)
	if err := j.measureTree(ctx); err != nil {
		return err
	}
	j.setPhase(PhaseWriting)
	if err := j.git(ctx, "-C", "tree", "checkout", "--quiet", "--detach", "--force", "--no-recurse-submodules", j.revision, "--"); err != nil {
		return err
	}
	if j.fetchesLFS {
		if j.lfsSample, err = j.fetchLFS(ctx); err != nil {
			return err
		}
	}
	if j.placeholders, err = j.findPlaceholders(ctx); err != nil {
		return err
	}
	return j.recordStat(ctx)
}

// verifyCredential checks that the server serves this commit to this credential, by fetching it.
// Listing refs would not be enough: some servers advertise refs to anonymous clients, and some
// authorize each branch separately. A server that supports filters sends only the commit object;
// others send the whole tree again.
func (j *job) verifyCredential(ctx context.Context) error {
	j.setPhase(PhaseVerifying)
	ctx, stop := j.monitorUsage(ctx)
	defer stop()
	if _, err := j.fetch(ctx, 1, "--filter=tree:0"); err != nil {
		return err
	}
	if err := j.checkCommit(ctx); err != nil {
		if cause := context.Cause(ctx); cause != nil {
			return cause
		}
		return newError(NotFound, "the server does not serve the commit to this credential")
	}
	return nil
}

// firstRequest runs the first git command that contacts the server. Some servers redirect a URL
// without ".git" to the one with it. Redirects are disabled, so firstRequest tries that URL itself,
// on the host that has already been checked.
func (j *job) firstRequest(ctx context.Context, arguments func(url string) []string) error {
	j.url = j.remote.url
	err := j.tryAddresses(ctx, arguments)
	redirected := ClassOf(err) == AddressRefused
	hasSuffix := strings.HasSuffix(strings.TrimSuffix(j.url, "/"), ".git")
	if !redirected || hasSuffix {
		return err
	}
	// Later commands use this URL too. The checkout's key is still derived from the requested URL.
	j.url = strings.TrimSuffix(j.url, "/") + ".git"
	return j.gitRemote(ctx, arguments(j.url)...)
}

// tryAddresses runs a git command against the first reachable address of the server and leaves that
// address pinned. curl tries all addresses itself, but ssh is configured with only one.
func (j *job) tryAddresses(ctx context.Context, arguments func(url string) []string) error {
	err := j.gitRemote(ctx, arguments(j.url)...)
	if j.remote.transport != overSSH {
		return err
	}
	for _, next := range j.addresses[1:] {
		// If the key was used for signing, the server was reachable.
		wasReached := ClassOf(err) != Unreachable || j.credentialUsed.Load()
		if wasReached || ctx.Err() != nil {
			return err
		}
		if err := os.WriteFile(j.dir("ssh_config"), []byte(j.sshConfig(next)), 0o644); err != nil {
			return storageError("prepare the checkout", err)
		}
		err = j.gitRemote(ctx, arguments(j.url)...)
	}
	return err
}

// measureTree reserves the size of the working tree before any of it is written: a few kilobytes of
// objects can describe billions of files (a "git bomb").
func (j *job) measureTree(ctx context.Context) error {
	meter := treeMeter{limits: j.store.config.Limits}
	fetched, err := measure(j.dir("work"))
	if err != nil {
		return storageError("measure the checkout", err)
	}
	meter.usage = fetched
	// The meter has to kill git to stop the listing: the init process of a PID namespace ignores
	// SIGPIPE, and git continues after a failed write.
	ctx, meter.stop = context.WithCancel(ctx)
	defer meter.stop()
	err = j.gitTo(ctx, &meter, "-C", "tree", "ls-tree", "-r", "-t", "-z", "--full-tree", "--format=%(objectsize)/%(path)", j.revision)
	if meter.err != nil { // that is why git was killed
		return meter.err
	}
	if err != nil {
		return err
	}
	// git writes faster than monitorUsage measures. On average, a file leaves half a block unused.
	const halfBlock = 2048
	j.expected.Store(&usage{Bytes: meter.Bytes + meter.Inodes*halfBlock, Inodes: meter.Inodes})
	return j.admit(fetched)
}

// treeMeter is an io.Writer that adds up the output of `git ls-tree -r -t`, one "size/path<NUL>"
// entry per file or directory, and fails when a limit is exceeded.
type treeMeter struct {
	usage

	limits Limits
	err    error // why the tree must not be checked out
	stop   context.CancelFunc
	// Parser state for the current entry: the size so far, the length of the path including the
	// leading slash, and the length of its last component.
	size       int64
	path, name int
}

func (t *treeMeter) Write(p []byte) (int, error) {
	for _, b := range p {
		if err := t.read(b); err != nil {
			if t.err == nil {
				t.err = err
			}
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
	case b != '-': // the size of a directory is "-"
		t.size = 10*t.size + int64(b-'0')
	}
	if t.path > unix.PathMax || t.name > unix.NAME_MAX {
		return errPathTooLong()
	}
	return nil
}

func errPathTooLong() error {
	return newError(Invalid, "the repository has a path longer than 4095 bytes, or a name longer than 255, which Linux does not support")
}

// checkUsage measures the job's disk usage and returns an error if the job must stop.
func (j *job) checkUsage() error {
	used, err := measure(j.dir("work"))
	if errors.Is(err, unix.ENAMETOOLONG) { // no later check could measure it either
		return errPathTooLong()
	}
	if err != nil {
		return nil //nolint:nilerr // git changed the directory during the walk; the next check retries
	}
	j.bytes.Store(used.Bytes)
	if err := j.store.config.Limits.exceeded(used); err != nil {
		return err
	}
	return j.admit(used)
}

// monitorUsage returns a context that is cancelled when the job exceeds a disk limit.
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
			if err := panics.CatchAndLog(j.store.config.Log, j.checkUsage); err != nil {
				cancel(err)
			}
			// Spend a tenth of the time measuring, within limits: the check may have waited for evictions.
			const minInterval, maxInterval = 200 * time.Millisecond, 3 * time.Second
			interval := min(max(minInterval, 10*time.Since(start)), maxInterval)
			timer.Reset(interval)
		}
	}()
	return ctx, func() {
		cancel(nil)
		<-done
	}
}
