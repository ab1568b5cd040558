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

// Limits bound one checkout and all of them. Each means what it says: only Free and
// Budget may be 0.
type Limits struct {
	Bytes          int64         // of one checkout with its repository, as the disk counts
	Inodes         int64         // files, folders and links of one, .git included
	TotalBytes     int64         // bytes of all, those in use and those under way included
	MinFreePercent int           // percent of the disk, in bytes and in files, that they leave free
	Memory         int64         // private memory of each process of git, in bytes
	Timeout        time.Duration // for the whole of one checkout, waiting included
	IdleBytes      int64         // bytes of checkouts that nobody uses; 0: none is kept
	Jobs           int           // at the same time
	PerHost        int           // of these, for one server
}

// validate refuses limits that no checkout fits: somebody left one out.
func (l Limits) validate() error {
	least := min(l.Bytes, l.Inodes, l.TotalBytes, l.Memory, int64(l.Timeout), int64(l.Jobs), int64(l.PerHost))
	if least <= 0 || l.MinFreePercent < 0 || l.IdleBytes < 0 {
		return fmt.Errorf("checkout: a limit is missing or below zero: %+v", l)
	}
	return nil
}

// MaxGitProcesses is how many processes of git work on one checkout at the same time and keep
// what a server sends, with Limits.Memory for each: fetch, its helper for https,
// fetch-pack for the old protocol, and index-pack.
const MaxGitProcesses = 4

// Owner is who the files of a published checkout belong to.
type Owner struct{ UID, GID int }

// Config is what a Store is made from.
type Config struct {
	Root   string // a folder of its own, on a disk of the node; made 0711 root
	BootID string // what names this boot: checkouts of another one may be incomplete
	Git    string // the program; /usr/bin/git when empty. 2.37 or newer
	User   int    // who runs git; owns nothing else. ssh wants it in /etc/passwd
	Group  int
	Owner  Owner // of published files: the sandbox's user. Not User
	// Hide are folders that git finds empty; /var/run/secrets when nil. The agent adds
	// every folder of the node that it can read and git need not.
	Hide    []string
	Limits  Limits
	Network AddressPolicy
	CA      []byte           // PEM: certificates that are trusted beside the system's
	Proxy   string           // for https; the proxy looks names up then
	Now     func() time.Time // nil: time.Now
	Log     *slog.Logger     // nil: nothing is logged
}

// Store keeps the checkouts of a node. Its methods may be called at the same time.
type Store struct {
	config Config
	salt   []byte // of the digests of credentials, for this process
	lock   *os.File
	ctx    context.Context //nolint:containedctx // the life of the store, which jobs outlive their callers in
	cancel context.CancelFunc
	slots  *slots

	mu          sync.Mutex
	ready       map[string]*published // by key
	consumers   map[string]string     // key, by use
	flights     map[flightKey]*flight
	flightCount int // flights
	recovered   bool
	workers     sync.WaitGroup
}

// published is a checkout in the store. The store's lock guards it.
type published struct {
	key    string
	record record
	// waiters is how many callers have still to claim what was made for them.
	waiters   int
	idleSince time.Time // since when nobody uses it
	// verifiedUntil are the credentials that the server has accepted for it, and until when
	// that is believed.
	verifiedUntil map[string]time.Time
}

// verificationTTL is how long an accepted credential is believed: a set of Pods that start
// together costs the server one question, and a revoked token opens nothing for long.
const verificationTTL = time.Minute

// Request asks for one commit.
type Request struct {
	URL        string // as package grant accepts it for the kind git
	Revision   string // 40 hex digits
	Credential *Credential
	Consumer   string // who uses it, until Release: the Pod and the target
	Pod        string // who asks: no Pod's work keeps that of the others waiting
}

// Checkout is a folder that holds the commit, and its repository in .git.
type Checkout struct {
	Path string
	Key  string // for Recover
}

// Open takes a folder into use, removes what a killed agent has left half done, and
// tries git once. Before Recover, nothing is collected.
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
		c.Log.Warn("this kernel has no Landlock: what git may read and write is bounded by covers and by its user alone; use Linux 5.19 or newer with landlock among its security modules")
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
		return errors.New("checkout: the folder and git are absolute paths")
	// It is written into the configuration of git and ssh, and a command line, as it is.
	case !plainPath.MatchString(c.Root):
		return errors.New("checkout: the folder's path has a character other than letters, digits and ./_-")
	case c.User <= 0 || c.Group <= 0:
		return errors.New("checkout: git needs a user and a group that are not root's")
	case c.User == c.Owner.UID:
		// git could change every checkout that was published before.
		return errors.New("checkout: the files' owner and git's user are the same")
	// The kernel's limit for a socket is 108 bytes; the name of a job is 14.
	case len(c.Root) > 70:
		return errors.New("checkout: the folder's path is longer than 70 bytes")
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
			return storageError("make the folder of checkouts", err)
		}
		if err := errors.Join(os.Lchown(f.path, 0, 0), os.Chmod(f.path, f.mode)); err != nil {
			return storageError("make the folder of checkouts", err)
		}
	}
	var err error
	if s.lock, err = lockfile.Acquire(filepath.Join(root, lockFile)); errors.Is(err, lockfile.ErrLocked) {
		return &Error{Class: Failed, Message: "another agent uses the folder of checkouts", Detail: root, Err: err, Internal: true}
	}
	if err != nil {
		return storageError("lock the folder of checkouts", err)
	}
	return s.loadExisting()
}

// checkGit runs git once, confined as it will be: what is missing on this node shows
// at the start, and not at the first grant. Before 2.37, git cannot pin an address.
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

// Close ends what is under way and leaves what is published.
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

// contentKey names a content. A checkout that needed a credential has another name
// than the same commit read by anybody.
func contentKey(r remote, revision string, private bool) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%t", r.url, revision, private))
	return hex.EncodeToString(sum[:16])
}

// acquireLocked registers a use of a checkout and returns it; nil when it is not there. The
// caller holds the lock.
func (s *Store) acquireLocked(key, consumer string) *Checkout {
	p := s.ready[key]
	if p == nil {
		return nil
	}
	tree := filepath.Join(s.readyPath(key), treeDir)
	if _, err := os.Lstat(tree); err != nil {
		// Somebody has removed it by hand. Who uses it still has the mount.
		s.config.Log.Warn("a checkout has gone from the disk", "key", key)
		delete(s.ready, key)
		return nil
	}
	s.registerLocked(consumer, key)
	return &Checkout{Path: tree, Key: key}
}

// registerLocked counts a use; a use has one checkout. The caller holds the lock.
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
		// The order in which checkouts go outlives the agent. Where that fails, an old
		// time is the worst.
		_ = os.Chtimes(s.readyPath(key), p.idleSince, p.idleSince)
	}
}

func (s *Store) inUseLocked(key string) bool {
	return slices.Contains(slices.Collect(maps.Values(s.consumers)), key)
}

// Release says that a use has ended: nothing is mounted from its checkout any more.
func (s *Store) Release(consumer string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unregisterLocked(consumer)
}
