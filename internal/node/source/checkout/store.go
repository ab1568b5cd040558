package checkout

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/confined"
	"github.com/datalayer/node-mounts/internal/linux/lockfile"
)

const (
	jobsDir    = "jobs"
	readyDir   = "ready"
	treeDir    = "tree"
	recordFile = "checkout.json"
	lockFile   = "lock"
)

// Limits are the resource limits of a Store. Zero never means unlimited, and only MinFreePercent
// and IdleBytes may be 0.
type Limits struct {
	Bytes          int64         // allocated disk space per checkout, including .git
	Inodes         int64         // files, directories and symlinks per checkout, including .git
	TotalBytes     int64         // all checkouts, including those in use or in progress
	MinFreePercent int           // share of the disk's blocks and inodes to keep free
	Memory         int64         // private memory per git process, in bytes (RLIMIT_DATA)
	Timeout        time.Duration // per checkout, including the time in the queue
	IdleBytes      int64         // cache size for unused checkouts; 0 keeps none
	Jobs           int           // concurrent jobs
	PerHost        int           // concurrent jobs per server
}

// validate rejects limits that no checkout could meet, which indicates an unset field.
func (l Limits) validate() error {
	least := min(l.Bytes, l.Inodes, l.TotalBytes, l.Memory, int64(l.Timeout), int64(l.Jobs), int64(l.PerHost))
	if least <= 0 || l.MinFreePercent < 0 || l.IdleBytes < 0 {
		return fmt.Errorf("checkout: a limit is missing or below zero: %+v", l)
	}
	return nil
}

// MaxGitProcesses is the number of concurrent git processes per checkout that buffer data from the
// server, each up to Limits.Memory: fetch, the https remote helper, fetch-pack (protocol v0) and
// index-pack.
const MaxGitProcesses = 4

// Owner is the user and group that own the files of a published checkout.
type Owner struct{ UID, GID int }

// Config configures a Store.
type Config struct {
	Root   string // dedicated directory on a node disk; set to root, mode 0711
	BootID string // identifies this boot; checkouts from other boots are discarded
	Git    string // path of git 2.37 or newer; defaults to /usr/bin/git
	User   int    // dedicated uid that runs git; ssh requires it in /etc/passwd
	Group  int
	Owner  Owner // the sandbox user; must differ from User
	// Hide lists directories that appear empty to git; nil means /var/run/secrets. The agent adds
	// every node directory that it can read and git does not need.
	Hide    []string
	Limits  Limits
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
	lock   *os.File
	ctx    context.Context //nolint:containedctx // the store's lifetime; jobs outlive their callers' contexts
	cancel context.CancelFunc
	slots  *slots

	// mu guards ready, consumers, flights, flightCount and recovered, the state of slots, every
	// published, and flight.waiters. It is never held while git runs.
	mu          sync.Mutex
	ready       map[string]*published // by key
	consumers   map[string]string     // checkout key by consumer
	flights     map[flightKey]*flight
	flightCount int // flights started so far
	recovered   bool
	workers     sync.WaitGroup
}

// published is a checkout in the store. Its fields are guarded by Store.mu.
type published struct {
	key    string
	record record
	// waiters is the number of Get calls that have yet to acquire this new checkout. It is not
	// evicted until they have.
	waiters   int
	idleSince time.Time // when its last consumer released it
	// verifiedUntil maps the digest of each credential that the server accepted for this checkout
	// to the time at which that result expires.
	verifiedUntil map[string]time.Time
}

// verificationTTL is how long an accepted credential is cached. Pods that start together then cause
// one request to the server, and a revoked token soon stops working.
const verificationTTL = time.Minute

// Request is a request for the checkout of one commit.
type Request struct {
	URL        string // a valid source of a git grant
	Revision   string // 40 hex digits
	Credential *Credential
	Consumer   string // identifies the mount (Pod and target); pass it to Release
	Pod        string // the requesting Pod, for fair scheduling
}

// Checkout is a directory with the working tree of a commit and its .git directory.
type Checkout struct {
	Path string
	Key  string // identifies the checkout in Recover
}

// Open locks the store's directory, cleans up after an earlier agent, and checks that git runs. No
// checkout is evicted until Recover is called.
func Open(ctx context.Context, c Config) (*Store, error) {
	if err := c.complete(); err != nil {
		return nil, err
	}
	s := &Store{
		config: c, salt: []byte(rand.Text()), ready: map[string]*published{}, consumers: map[string]string{},
		flights: map[flightKey]*flight{}, slots: newSlots(c.Limits.Jobs, c.Limits.PerHost),
	}
	s.ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	if err := s.openRoot(); err != nil {
		s.Close()
		return nil, err
	}
	if err := s.checkGit(ctx); err != nil {
		s.Close()
		return nil, err
	}
	if !confined.HasLandlock() {
		c.Log.Warn("this kernel has no Landlock: only hidden directories and file permissions restrict git's file access; use Linux 5.19 or newer with landlock among its security modules")
	}
	return s, nil
}

var plainPath = regexp.MustCompile(`\A[A-Za-z0-9./_-]+\z`)

func (c *Config) complete() error {
	if c.Git == "" {
		c.Git = "/usr/bin/git"
	}
	if c.Hide == nil {
		c.Hide = []string{"/var/run/secrets"}
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if c.Proxy != "" {
		u, err := url.Parse(c.Proxy)
		if err != nil || u.Host == "" || strings.ContainsAny(c.Proxy, "\n\"\\") {
			return errors.New("checkout: the proxy's address is not a URL")
		}
	}
	switch {
	case !filepath.IsAbs(c.Root) || !filepath.IsAbs(c.Git):
		return errors.New("checkout: the store directory and git must be absolute paths")
	// Root is written unquoted into the git and ssh configuration and into a shell command.
	case !plainPath.MatchString(c.Root):
		return errors.New("checkout: the store directory's path has a character other than letters, digits and ./_-")
	case c.User <= 0 || c.Group <= 0:
		return errors.New("checkout: git needs a user and a group that are not root's")
	case c.User == c.Owner.UID:
		// Otherwise git could modify every published checkout.
		return errors.New("checkout: the files' owner and git's user are the same")
	// A Unix socket path is limited to 108 bytes, and a job's name takes 14 of them.
	case len(c.Root) > 70:
		return errors.New("checkout: the store directory's path is longer than 70 bytes")
	}
	return c.Limits.validate()
}

func (s *Store) openRoot() error {
	root := s.config.Root
	for _, f := range []struct {
		path string
		mode fs.FileMode
	}{{root, 0o711}, {filepath.Join(root, jobsDir), 0o711}, {filepath.Join(root, readyDir), 0o700}} {
		if err := os.MkdirAll(f.path, f.mode); err != nil {
			return storageError("create the checkout directory", err)
		}
		if err := errors.Join(os.Lchown(f.path, 0, 0), os.Chmod(f.path, f.mode)); err != nil {
			return storageError("create the checkout directory", err)
		}
	}
	var err error
	if s.lock, err = lockfile.Acquire(filepath.Join(root, lockFile)); errors.Is(err, lockfile.ErrLocked) {
		return &Error{Class: Failed, Message: "another agent is using the checkout directory", Detail: root, Err: err, Internal: true}
	}
	if err != nil {
		return storageError("lock the checkout directory", err)
	}
	return s.loadExisting()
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
	if _, err := fmt.Sscanf(string(out.buf), "git version %d.%d", &major, &minor); err != nil || major < 2 || major == 2 && minor < 37 {
		return newError(Failed, "git is older than 2.37 on this node: "+detailLine(string(out.buf), ""))
	}
	return nil
}

// Close cancels the running jobs, waits for them and unlocks the directory. Published checkouts
// stay on disk.
func (s *Store) Close() {
	s.cancel()
	s.workers.Wait()
	if s.lock != nil {
		lockfile.Release(s.lock)
	}
}

func (s *Store) readyPath(key string) string {
	return filepath.Join(s.config.Root, readyDir, key)
}

// contentKey returns the name of a checkout in ready/. A checkout that needed a credential has a
// different key than a public checkout of the same commit.
func contentKey(r remote, revision string, private bool) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%t", r.url, revision, private))
	return hex.EncodeToString(sum[:16])
}

// acquireLocked registers consumer for the checkout and returns it, or nil if it does not exist.
// The caller must hold s.mu.
func (s *Store) acquireLocked(key, consumer string) *Checkout {
	p := s.ready[key]
	if p == nil {
		return nil
	}
	tree := filepath.Join(s.readyPath(key), treeDir)
	if _, err := os.Lstat(tree); err != nil {
		// The checkout was deleted by hand. Its current consumers keep their mounts.
		s.config.Log.Warn("a checkout is missing from the disk", "key", key)
		delete(s.ready, key)
		return nil
	}
	s.registerLocked(consumer, key)
	return &Checkout{Path: tree, Key: key}
}

// registerLocked records that consumer uses the checkout, and releases its previous one. The caller
// must hold s.mu.
func (s *Store) registerLocked(consumer, key string) {
	if s.consumers[consumer] != key {
		s.unregisterLocked(consumer)
	}
	s.consumers[consumer] = key
}

func (s *Store) unregisterLocked(consumer string) {
	key := s.consumers[consumer]
	delete(s.consumers, consumer)
	if p := s.ready[key]; p != nil && !s.inUseLocked(key) {
		p.idleSince = s.config.Now()
		// Store the time as mtime, so that the eviction order survives a restart. A failure only
		// makes the checkout look older.
		_ = os.Chtimes(s.readyPath(key), p.idleSince, p.idleSince)
	}
}

func (s *Store) inUseLocked(key string) bool {
	return slices.Contains(slices.Collect(maps.Values(s.consumers)), key)
}

// Release records that consumer no longer has its checkout mounted. A checkout without consumers
// can be evicted.
func (s *Store) Release(consumer string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unregisterLocked(consumer)
}
