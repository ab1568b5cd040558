package records_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"math/rand/v2"
	"path"
	"slices"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/soak"
)

var (
	errCrash  = errors.New("the call was abandoned")
	errNoLock = errors.New("the writer does not have the lock")
)

const dir = "namespace/id"

// server is the storage of a model. One client runs at a time, and the scheduler switches before any call.
type server struct {
	t        *testing.T
	random   *rand.Rand
	files    *storagetest.Memory
	listings []map[string][]storage.Entry // by directory, after each change
	late     []func()                     // abandoned and duplicated calls, which may complete at any time and in any order
	head     records.Record
	history  map[int64]records.Record // every record that was the head
	released map[string]bool          // by writer
}

// changed checks the state after each change.
func (s *server) changed() {
	listing := map[string][]storage.Entry{}
	for _, name := range []string{dir + "/records", dir + "/packs"} {
		listing[name], _ = s.files.List(s.t.Context(), name)
	}
	s.listings = append(s.listings, listing)
	head, err := records.Series{Storage: s.files, Dir: dir}.Head(s.t.Context())
	if err != nil || head.Number < s.head.Number || len(head.Missing) > 0 {
		s.t.Errorf("after %+v, the head is %+v, %v", s.head, head, err)
	}
	if head.Number != s.head.Number {
		s.checkSuccessor(head)
		s.head = head
		s.history[head.Number] = head
	}
}

func (s *server) checkSuccessor(head records.Record) {
	old := s.head
	isValid := head.Number == old.Number+1
	if head.Writer != old.Writer {
		tookOver := slices.ContainsFunc(head.Takeovers, func(t records.Takeover) bool { return t.Number == head.Number && t.From == old.Writer })
		isValid = isValid && old.IsOpen() == tookOver && head.Newest() == old.Newest()
	}
	if !isValid || head.Object.Size < old.Object.Size {
		s.t.Errorf("%+v follows %+v", head, old)
	}
}

// client implements storage.Storage with the faults of NFS and of buckets: listings are outdated, responses get lost,
// and an abandoned or duplicated commit or deletion takes effect later, even if its partial file has been deleted.
type client struct {
	storage.Storage
	*server
	yield func()
	seen  int // the oldest listing that it may still have
	// mu makes concurrent deletions and listings take turns, since only one goroutine may yield at a time.
	mu sync.Mutex
}

func (c *client) chance(n int) bool { return c.random.IntN(n) == 0 }

func (c *client) call() error {
	c.yield()
	if c.chance(40) {
		return errCrash
	}
	return nil
}

// change runs a call that changes the files, now or late, or both.
func (c *client) change(perform func() error) error {
	apply := func() error {
		defer c.changed()
		return perform()
	}
	if err := c.call(); err != nil {
		c.late = append(c.late, func() { _ = apply() })
		return err
	}
	if c.chance(10) {
		c.late = append(c.late, func() { _ = apply() })
	}
	defer func() { c.seen = len(c.listings) - 1 }()
	return apply()
}

func (c *client) List(_ context.Context, name string) ([]storage.Entry, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.call()
	if !c.chance(2) {
		c.seen = len(c.listings) - 1
	}
	return slices.Clone(c.listings[c.seen][name]), err
}

// ListAll sees the packs and the records at different moments, in either order.
func (c *client) ListAll(ctx context.Context, name string) (files []storage.Entry, _ error) {
	subdirectories := []string{"packs", "records"}
	if c.chance(2) {
		slices.Reverse(subdirectories)
	}
	for _, subdirectory := range subdirectories {
		entries, err := c.List(ctx, path.Join(name, subdirectory))
		if err != nil {
			return nil, err
		}
		for _, entry := range entries {
			entry.Name = path.Join(subdirectory, entry.Name)
			files = append(files, entry)
		}
	}
	return files, nil
}

func (c *client) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	if err := c.call(); err != nil {
		return 0, err
	}
	return c.files.ReadAt(ctx, name, p, offset)
}

func (c *client) Delete(ctx context.Context, name string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.change(func() error { return c.files.Delete(ctx, name) })
}

func (c *client) Create(_ context.Context, name string) (storage.Writer, error) {
	return &upload{client: c, name: name}, nil
}

type upload struct {
	bytes.Buffer
	client *client
	name   string
}

func (u *upload) Abort() {}

func (u *upload) Commit() error {
	c := u.client
	err := c.change(func() error { return storage.WriteFile(c.t.Context(), c.files, u.name, u.Bytes()) })
	if err == nil && c.chance(20) {
		return fs.ErrExist // the response was lost, and the request repeated
	}
	return err
}

// session does what an agent does with one copy.
func (c *client) session(id string) {
	series := records.Series{Storage: c, Dir: dir, Session: &records.Session{}}
	takeover := ""
	if c.chance(8) {
		takeover = c.head.Writer.ID
	}
	_, err := series.Update(c.t.Context(), func(r *records.Record) error {
		if !r.Open(records.Writer{ID: id}, takeover) {
			return errNoLock
		}
		return nil
	})
	for err == nil && !c.chance(6) {
		_ = c.save(series, id) // the next one is the retry
	}
	for series.Release(c.t.Context(), id) != nil {
	}
	c.released[id] = true
}

// save commits a checkpoint with a new pack, drops the oldest ones, and checks that what it was promised holds.
func (c *client) save(series records.Series, id string) error {
	ctx := c.t.Context()
	head, err := series.Head(ctx)
	if err != nil || !head.IsLockedBy(id) {
		return err
	}
	if len(head.Missing) > 0 {
		c.t.Errorf("the packs %v seem to be missing", head.Missing)
	}
	if head, err = series.DeleteLeftovers(ctx, head); err != nil {
		return err
	}
	added := pack.Pack{Name: head.NewPackName(), Size: 1}
	root := pack.Sum([]byte(added.Name))
	if err := storage.WriteFile(ctx, c, dir+"/packs/"+added.Name, []byte("x")); err != nil {
		return err
	}
	committed, err := series.Update(ctx, func(r *records.Record) error {
		if !r.IsLockedBy(id) {
			return errNoLock
		}
		if r.Newest().Root != root {
			r.Checkpoints = []records.Checkpoint{{Number: r.Number + 1, Root: root}}
			r.Packs = append(r.Packs[max(0, len(r.Packs)-2):], added)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if got := c.history[committed.Number]; got.Writer.ID != id || got.Newest().Root != root {
		c.t.Errorf("%+v was acknowledged, but that record is %+v", committed, got)
	}
	return series.DeleteUnused(ctx, committed)
}

// control does what the controller does: it commits without the lock.
func (c *client) control(string) {
	_, _ = records.Series{Storage: c, Dir: dir}.Update(c.t.Context(), func(r *records.Record) error {
		r.Object.Size++
		return nil
	})
}

//soak:also workspaces
func TestRandomWritersWithCrashesAndOutdatedListingsNeverLoseASave(t *testing.T) {
	t.Parallel()
	for seed := range soak.Size(uint64(20), 1000) {
		s := &server{
			t: t, random: rand.New(rand.NewPCG(seed, 0)), files: &storagetest.Memory{},
			history: map[int64]records.Record{}, released: map[string]bool{},
		}
		s.run(15, (*client).session, (*client).session, (*client).session, (*client).control)
		if t.Failed() {
			t.Fatalf("with the seed %d, the files are %v", seed, s.listings[len(s.listings)-1])
		}
	}
}

func (s *server) run(sessions int, actors ...func(c *client, id string)) {
	series := records.Series{Storage: s.files, Dir: dir}
	if _, err := series.Commit(s.t.Context(), records.Record{}); err != nil {
		s.t.Fatal(err)
	}
	s.changed()
	var steps []func() (struct{}, bool)
	for i, act := range actors {
		step, stop := iter.Pull(func(yield func(struct{}) bool) {
			c := &client{server: s, yield: func() { yield(struct{}{}) }}
			for session := range sessions {
				act(c, fmt.Sprint("w", i, "-", session))
			}
		})
		defer stop()
		steps = append(steps, step)
	}
	s.schedule(steps)
	for _, arrive := range s.late {
		arrive()
	}
	head, err := series.Commit(s.t.Context(), s.head)
	err = errors.Join(err, series.DeleteUnused(s.t.Context(), head))
	if want := 2 + len(head.Takeovers) + len(head.Packs); err != nil || len(s.files.Files()) > want {
		s.t.Errorf("%+v has %d files, want at most %d: %v", head, len(s.files.Files()), want, err)
	}
}

func (s *server) schedule(steps []func() (struct{}, bool)) {
	for len(steps) > 0 {
		if len(s.late) > 0 && s.random.IntN(10) == 0 {
			next := s.random.IntN(len(s.late))
			s.late[next]()
			s.late = slices.Delete(s.late, next, next+1)
		}
		i := s.random.IntN(len(steps))
		for range 1 << s.random.IntN(7) { // the others may be away for many records
			if _, running := steps[i](); !running {
				steps = slices.Delete(steps, i, i+1)
				break
			}
		}
		if s.head.IsOpen() && s.released[s.head.Writer.ID] {
			s.t.Errorf("the writer of %+v has released it", s.head)
		}
	}
}
