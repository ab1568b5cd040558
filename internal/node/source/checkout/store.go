package checkout

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/confined"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/lockfile"
	"github.com/datalayer/node-mounts/internal/node/cache"
)

// Limits are the resource limits of a Store. Zero never means unlimited, and only IdleBytes may
// be 0.
type Limits struct {
	Bytes     int64         // allocated disk space per checkout, including .git
	Inodes    int64         // files, directories and symlinks per checkout, including .git
	Memory    int64         // private memory per git process, in bytes (RLIMIT_DATA)
	Timeout   time.Duration // per checkout, including the time in the queue
	IdleBytes int64         // cache size for unused checkouts; 0 keeps none
	Jobs      int           // concurrent jobs
	PerHost   int           // concurrent jobs per server
}

// MaxGitProcesses is the number of concurrent git processes per checkout that buffer data from the
// server, each up to Limits.Memory: fetch, the https remote helper, fetch-pack (protocol v0) and
// index-pack.
const MaxGitProcesses = 4

// validateOwner checks that o can own a checkout, given the uid that runs git.
func validateOwner(o grant.Owner, gitUser int) error {
	switch {
	// chown(2) interprets the largest ID as "no change".
	case min(o.UID, o.GID) < 0 || int64(max(o.UID, o.GID)) >= math.MaxUint32:
		return newError(Invalid, "the owner's user or group ID is out of range")
	// Otherwise git could modify published checkouts.
	case o.UID == gitUser:
		return newError(Invalid, fmt.Sprintf("user %d runs git on this node and cannot own a checkout: use another user", gitUser))
	}
	return nil
}

// Config configures a Store.
type Config struct {
	Root   string // dedicated directory on a node disk; set to root, mode 0711
	BootID string // identifies this boot; checkouts from other boots are discarded unless persisted
	Git    string // path of git 2.37 or newer; defaults to /usr/bin/git
	User   int    // dedicated uid that runs git; ssh requires it in /etc/passwd
	Group  int
	Owner  grant.Owner // the default for Request.Owner; must differ from User
	// Hide lists directories that appear empty to git; nil means /var/run/secrets. The agent adds
	// every node directory that it can read and git does not need.
	Hide    []string
	Limits  Limits
	Disk    *diskspace.Disk // the disk of Root; nil means one that may be filled
	Network AddressPolicy
	CA      []byte           // PEM certificates to trust in addition to the system's
	Proxy   string           // proxy URL for https; the proxy then resolves host names
	Now     func() time.Time // defaults to time.Now
	Log     *slog.Logger     // nil disables logging
}

// Store is the cache of checkouts on a node. It is safe for concurrent use.
type Store struct {
	config Config
	salt   []byte // for Credential.digest; random per Store
	cache  *cache.Cache

	workers sync.WaitGroup // the running jobs

	// mu guards the fields below. It is taken before the cache's lock, and never held while git runs.
	mu    sync.Mutex
	slots *slots
	jobs  map[string]*job // by flight ID
	// verifiedUntil holds the time at which each successful check of a credential expires.
	verifiedUntil map[verification]time.Time
}

// verification identifies a credential that the server accepted for a checkout.
type verification struct{ key, digest string }

// verificationTTL is how long an accepted credential is cached. Pods that start together then cause
// one request to the server, and a revoked token soon stops working.
const verificationTTL = time.Minute

// Request is a request for the checkout of one commit.
type Request struct {
	URL      string // a valid source of a git grant
	Revision string // 40 hex digits
	// Writable requests the base of writable copies, which has tags, and Depth commits of history; 0 means all.
	// Any other checkout has one commit.
	Writable   bool
	Depth      int
	Credential *Credential
	// LFSPointers keeps the pointers of Git LFS, as a writable checkout always does.
	LFSPointers bool
	// AskHost makes the server confirm that it serves the commit to this request, even if the node has the checkout.
	AskHost  bool
	Owner    *grant.Owner // owns the files; nil means Config.Owner. Each owner has its own checkout.
	Consumer string       // identifies the mount, and starts with Pod; pass it to Release
	Pod      string       // the requesting Pod, for fair scheduling and its limit
}

// Checkout is a directory with the working tree of a commit and its .git directory.
type Checkout struct {
	Path string
	Key  string // identifies the checkout in Acquire, Persist and Recover
}

// Open locks the store's directory, cleans up after an earlier agent, and checks that git runs. No
// checkout is evicted until Recover is called. The program must call confined.Main.
func Open(ctx context.Context, c Config) (*Store, error) {
	if err := c.complete(); err != nil {
		return nil, err
	}
	checkouts, err := cache.Open(cache.Config{Root: c.Root, BootID: c.BootID, Now: c.Now, Log: c.Log})
	if errors.Is(err, lockfile.ErrLocked) {
		return nil, &Error{Class: Failed, Message: "another agent is using the checkout directory", Detail: c.Root, Err: err, Internal: true}
	}
	if err != nil {
		return nil, storageError("open the checkout directory", err)
	}
	s := &Store{
		config: c, salt: []byte(rand.Text()), cache: checkouts, slots: newSlots(c.Limits.Jobs, c.Limits.PerHost),
		jobs: map[string]*job{}, verifiedUntil: map[verification]time.Time{},
	}
	if err := s.checkGit(ctx); err != nil {
		s.Close()
		return nil, err
	}
	c.Disk.AddCache(checkouts)
	if !confined.HasLandlock() {
		c.Log.Warn("this kernel has no Landlock: only hidden directories and file permissions restrict git's file access; use Linux 5.19 or newer with landlock among its security modules")
	}
	return s, nil
}

var plainPath = regexp.MustCompile(`\A[A-Za-z0-9./_-]+\z`)

// complete fills in the defaults and validates the configuration.
func (c *Config) complete() error {
	c.Git = cmp.Or(c.Git, "/usr/bin/git")
	if c.Hide == nil {
		c.Hide = []string{"/var/run/secrets"}
	}
	c.Disk = cmp.Or(c.Disk, &diskspace.Disk{Dir: c.Root})
	if c.Now == nil {
		c.Now = time.Now
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	switch {
	case !filepath.IsAbs(c.Root) || !filepath.IsAbs(c.Git):
		return errors.New("checkout: the store directory and git must be absolute paths")
	// Root is written unquoted into the git and ssh configuration and into a shell command.
	case !plainPath.MatchString(c.Root):
		return errors.New("checkout: the store directory's path has a character other than letters, digits and ./_-")
	case c.User <= 0 || c.Group <= 0:
		return errors.New("checkout: git needs a user and a group that are not root's")
	// A Unix socket path is limited to 108 bytes, and a job's name takes 14 of them.
	case len(c.Root) > 70:
		return errors.New("checkout: the store directory's path is longer than 70 bytes")
	}
	return validateOwner(c.Owner, c.User)
}

// checkGit runs a confined `git version`, so that a problem with the node shows at startup and not
// at the first grant. Versions before 2.37 cannot pin an address (http.curloptResolve).
func (s *Store) checkGit(ctx context.Context) error {
	var out tailBuffer
	cmd := exec.CommandContext(ctx, s.config.Git, "version")
	cmd.Dir, cmd.Stdout = "/", &out
	cmd.Env = environment("/nonexistent", os.DevNull, "/nonexistent", noProtocols)
	if stderr, err := s.config.run(ctx, cmd, confined.Isolation{}, nil); err != nil {
		return &Error{Class: Failed, Message: "git does not run on this node", Detail: cmp.Or(detailLine(stderr, ""), err.Error()), Err: err, Internal: true}
	}
	var major, minor int
	_, err := fmt.Sscanf(string(out.buf), "git version %d.%d", &major, &minor)
	tooOld := slices.Compare([]int{major, minor}, []int{2, 37}) < 0
	if err != nil || tooOld {
		return newError(Failed, "git is older than 2.37 on this node: "+detailLine(string(out.buf), ""))
	}
	return nil
}

// Close unlocks the directory, cancels the running jobs and waits for them. Published checkouts
// stay on disk.
func (s *Store) Close() {
	s.cache.Close()
	s.workers.Wait()
}

// content describes what a checkout holds.
type content struct {
	remote   remote
	revision string
	owner    grant.Owner
	writable bool
	depth    int // at least 1
	// fetchesLFS replaces the pointers of Git LFS by their content.
	fetchesLFS bool
}

// keyIfPublic returns the content's key in the cache if the server serves it without a credential.
func (c content) keyIfPublic() string { return c.key(false) }

// keyIfPrivate returns the key of a checkout that needed a credential. It is a separate entry, so that a request
// without a verified credential never finds it.
func (c content) keyIfPrivate() string { return c.key(true) }

func (c content) key(private bool) string {
	fields := fmt.Appendf(nil, "%s\x00%s\x00%t\x00%d:%d\x00%t\x00%d", c.remote.url, c.revision, private, c.owner.UID, c.owner.GID, c.writable, c.depth)
	if c.fetchesLFS { // the records of copies contain the other keys
		fields = append(fields, "\x00lfs"...)
	}
	sum := sha256.Sum256(fields)
	return hex.EncodeToString(sum[:16])
}

// Acquire returns the checkout with this key, or nil if it does not exist, and registers consumer
// as using it until Release. It checks no credential, so the key must come from an earlier Get for
// the same mount.
func (s *Store) Acquire(key, consumer string) *Checkout {
	dir, ok := s.cache.Acquire(key, consumer)
	if !ok {
		return nil
	}
	return &Checkout{Path: dir, Key: key}
}

// Persist makes a checkout survive a reboot and a power cut; see cache.Cache.Persist. The error is
// an *Error.
func (s *Store) Persist(key string) error {
	return storageError("write the checkout to disk", s.cache.Persist(key))
}

// Release records that consumer no longer has its checkout mounted. A checkout without consumers
// can be evicted.
func (s *Store) Release(consumer string) { s.cache.Release(consumer) }

// Recover registers the consumers that existed before a restart; uses maps each consumer to its
// Checkout.Key. It returns, sorted, the consumers whose checkout no longer exists. No checkout is
// evicted until Recover has been called.
func (s *Store) Recover(uses map[string]string) (missing []string) { return s.cache.Recover(uses) }

// CollectGarbage evicts unused checkouts, least recently used first, until the remaining unused
// ones fit in Limits.IdleBytes. It returns the number of bytes freed.
func (s *Store) CollectGarbage(ctx context.Context) int64 {
	return s.cache.Evict(ctx, s.config.Limits.IdleBytes)
}

// MaxBytes returns how much of the node's disk one checkout may take.
func (s *Store) MaxBytes() int64 { return s.config.Limits.Bytes }
