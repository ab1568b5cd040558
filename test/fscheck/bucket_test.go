package fscheck

import (
	"io/fs"
	"math"
	"math/rand/v2"
	"os"
	"path"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/soak"
)

// objects is a store: what is in it stays when the filesystem is killed.
type objects struct {
	files   map[string][]byte
	folders map[string]bool
	version map[string]int // counts the changes of a name
}

// bucket is an in-memory filesystem that uploads whole files at fsync and close. It can be given
// faults, restarts, and a bug for the checker to find.
type bucket struct {
	mu      sync.Mutex
	store   objects
	bug     string
	random  *rand.Rand
	bad     bool
	files   map[string]*inode
	handles map[int]*handle
	last    int
}

type inode struct {
	path          string // "": removed
	data          []byte
	dirty, broken bool
}

type handle struct {
	*inode
	flags int
}

func newBucket(bug string, seed uint64) *bucket {
	b := &bucket{bug: bug, store: objects{files: map[string][]byte{}, folders: map[string]bool{}, version: map[string]int{}}}
	b.random = rand.New(rand.NewPCG(seed, math.MaxUint64)) // the checker's streams count from 0
	b.restart()
	return b
}

func (b *bucket) restart() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.files, b.handles = map[string]*inode{}, map[int]*handle{}
	for name, data := range b.store.files {
		b.files[name] = &inode{path: name, data: data}
	}
}

func (b *bucket) disturb(*rand.Rand) (end func()) {
	set := func(bad bool) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.bad = bad
	}
	set(true)
	return func() { set(false) }
}

func (b *bucket) stored(name string) ([]byte, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	data, ok := b.store.files[name]
	if !ok {
		return nil, fs.ErrNotExist
	}
	return data, nil
}

// change changes a name in the store. During a fault it may fail, and then take effect at once, later
// or never.
func (b *bucket) change(name string, do func()) syscall.Errno {
	now := func() {
		do()
		b.store.version[name]++
	}
	if !b.bad || b.random.IntN(3) == 0 {
		now()
		return 0
	}
	switch version := b.store.version[name]; b.random.IntN(3) {
	case 0:
		now()
	case 1:
		time.AfterFunc(time.Duration(b.random.Int64N(int64(40*time.Millisecond))), func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			if b.store.version[name] == version || b.bug == "a store that was given up replaces a newer one" {
				now()
			}
		})
	}
	return syscall.EIO
}

func (b *bucket) put(i *inode) syscall.Errno {
	name, data := i.path, i.data
	switch {
	case !i.dirty || name == "":
		return 0
	case i.broken:
		return syscall.EIO
	case b.bug == "a store is not made" && b.random.IntN(20) == 0:
		i.dirty = false
		return 0
	}
	errno := b.change(name, func() { b.store.files[name] = data })
	i.dirty, i.broken = errno != 0, errno != 0
	if errno != 0 && b.bug == "half a file is stored" {
		b.store.files[name] = data[:len(data)/2]
	}
	if errno != 0 && b.bug == "the second fsync hides the failure" {
		i.dirty, i.broken = false, false
	}
	return errno
}

func (b *bucket) remove(name string) syscall.Errno {
	i := b.files[name]
	if i == nil {
		return syscall.ENOENT
	}
	if b.bug != "a removed file is there after a restart" {
		if errno := b.change(name, func() { delete(b.store.files, name) }); errno != 0 {
			return errno
		}
	}
	b.forget(name)
	return 0
}

func (b *bucket) forget(name string) {
	if i := b.files[name]; i != nil && b.bug != "a removed file is stored" {
		i.path = ""
	}
	delete(b.files, name)
}

func (b *bucket) rename(from, to string) syscall.Errno {
	i := b.files[from]
	if i == nil {
		return syscall.ENOENT
	}
	if i.broken {
		return syscall.EIO
	}
	if b.random.IntN(4) == 0 && !b.bad && b.put(i) == 0 {
		return syscall.EXDEV // it is stored, and then cannot be copied
	}
	data := i.data
	if errno := b.change(to, func() { b.store.files[to] = data }); errno != 0 {
		return errno
	}
	b.forget(to)
	b.files[to] = &inode{path: to, data: i.data}
	if errno := b.change(from, func() { delete(b.store.files, from) }); errno != 0 {
		return errno // under both names now
	}
	delete(b.files, from)
	i.path, b.files[to], i.dirty = to, i, false
	return 0
}

func (b *bucket) open(name string, flags int) (int, syscall.Errno) {
	i := b.files[name]
	if i != nil && i.broken && flags&os.O_TRUNC == 0 {
		// What was not stored is dropped.
		b.forget(name)
		i = nil
		if data, ok := b.store.files[name]; ok {
			i = &inode{path: name, data: data}
			b.files[name] = i
		}
	}
	switch {
	case i == nil && flags&os.O_CREATE == 0 || path.Dir(name) != "." && !b.store.folders[path.Dir(name)]:
		return 0, syscall.ENOENT
	case i != nil && flags&os.O_EXCL != 0:
		return 0, syscall.EEXIST
	case i == nil:
		i = &inode{path: name, dirty: true}
		b.files[name] = i
	case flags&os.O_TRUNC != 0:
		i.data, i.dirty, i.broken = nil, true, false
	}
	b.last++
	b.handles[b.last] = &handle{inode: i, flags: flags}
	return b.last, 0
}

// do implements [caller].
func (b *bucket) do(q call) (a response, _ error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	q.Path, q.To = strings.TrimPrefix(q.Path, "/"), strings.TrimPrefix(q.To, "/")
	if b.bad && q.Do != "close" && b.random.IntN(10) == 0 {
		return response{Errno: syscall.EIO}, nil
	}
	if q.Path == "" && q.Do != "readdir" {
		if h := b.handles[q.FD]; h != nil {
			return b.onHandle(h, q), nil
		}
		return response{Errno: syscall.ENOTCONN}, nil
	}
	switch q.Do {
	case "open":
		a.N, a.Errno = b.open(q.Path, q.Flags)
	case "look", "stat", "truncate":
		a.N, a.Errno = b.open(q.Path, os.O_RDWR)
		if a.Errno != 0 {
			break
		}
		h := b.handles[a.N]
		delete(b.handles, a.N)
		a.N, a.Data = len(h.data), h.data
		if q.Do == "truncate" {
			h.data, h.dirty = resized(h.data, q.Offset), true
			a.Errno = b.put(h.inode)
		}
	case "unlink":
		a.Errno = b.remove(q.Path)
	case "rename":
		a.Errno = b.rename(q.Path, q.To)
	case "readdir":
		for name := range b.files {
			if path.Dir(name) == path.Clean(q.Path) {
				a.Names = append(a.Names, path.Base(name))
			}
		}
	default:
		a.Errno = b.onFolder(q)
	}
	return a, nil
}

func (b *bucket) onHandle(h *handle, q call) (a response) {
	writing := q.Do == "truncate" || q.writes()
	if writing && b.bad && b.random.IntN(5) == 0 {
		h.broken = true
	}
	if writing && h.broken && (q.Do != "truncate" || q.Offset != 0) {
		return response{Errno: syscall.EIO}
	}
	switch {
	case q.Do == "truncate":
		h.data, h.dirty, h.broken = resized(h.data, q.Offset), true, false
	case writing && q.Flags == appends && q.Do == "write":
		h.data, h.dirty, a.N = overlay(h.data, int64(len(h.data)), q.Data), true, len(q.Data)
	case writing:
		h.data, h.dirty, a.N = overlay(h.data, q.Offset, q.Data), true, len(q.Data)
	case q.Do == "fsync", q.Do == "close":
		if q.Do == "close" && q.Flags != duplicate {
			delete(b.handles, q.FD)
		}
		if h.flags&syscall.O_ACCMODE != os.O_RDONLY {
			a.Errno = b.put(h.inode)
		}
	default:
		start := min(int(q.Offset), len(h.data))
		a.Data = h.data[start:min(start+q.Length, len(h.data))]
	}
	return a
}

func (b *bucket) onFolder(q call) syscall.Errno {
	there := b.store.folders[q.Path]
	full := false
	for name := range b.files {
		full = full || path.Dir(name) == q.Path
	}
	switch {
	case q.Do == "mkdir" && there:
		return syscall.EEXIST
	case q.Do == "mkdir":
		b.store.folders[q.Path] = true
	case q.Do == "rmdir" && !there:
		return syscall.ENOENT
	case q.Do == "rmdir" && full:
		return syscall.ENOTEMPTY
	case q.Do == "rmdir":
		delete(b.store.folders, q.Path)
	default:
		return syscall.EXDEV // links, and renames of folders
	}
	return 0
}

func checkBucket(t testing.TB, bug string, seed uint64, long time.Duration) {
	b := newBucket(bug, seed)
	check(t, Options{
		Dir: "/", Seed: seed, Duration: long,
		MayRefuse:   func(_ string, errno syscall.Errno) bool { return errno == syscall.EXDEV },
		InjectFault: b.disturb, Restart: b.restart, ReadBackend: b.stored,
	}, []caller{b, b, b}, 10*time.Millisecond)
}

//soak:also filesystems
func TestABucketThatFailsPasses(t *testing.T) {
	seed := soak.Seed(t)
	for run := range uint64(2) {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			checkBucket(t, "", seed+run, 2*time.Second)
		})
	}
}

func TestAnIncorrectBucketIsDetected(t *testing.T) {
	for _, bug := range []string{
		"a store is not made",
		"a store that was given up replaces a newer one",
		"half a file is stored",
		"the second fsync hides the failure",
		"a removed file is stored",
		"a removed file is there after a restart",
	} {
		t.Run(bug, func(t *testing.T) {
			t.Parallel()
			inner := &recorder{TB: t}
			checkBucket(inner, bug, 1, 2*time.Minute) // it ends at the first failure
			if len(inner.errors) != 1 {
				t.Fatalf("%d failures: %q", len(inner.errors), inner.errors)
			}
			t.Log(inner.errors[0])
		})
	}
}
