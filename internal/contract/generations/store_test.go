package generations_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/test/soak"
)

var errCrash = errors.New("the call was abandoned")

// server is the storage of a model. One client runs at a time, and the scheduler switches before any call.
type server struct {
	t        *testing.T
	random   *rand.Rand
	files    map[string][]byte
	listings [][]string // after each change
	late     []func()   // abandoned links, which may complete at any time
	head     generations.Record
	history  map[int64]generations.Record // every record that was the head
	released map[string]bool              // by writer
}

func (s *server) changed() {
	s.listings = append(s.listings, slices.Collect(maps.Keys(s.files)))
	reader := generations.Store{Files: &client{server: s, seen: len(s.listings) - 1}}
	head, err := reader.Head()
	if err != nil || head.Number < s.head.Number {
		s.t.Errorf("after %+v, the head is %+v, %v", s.head, head, err)
	}
	if _, _, err := reader.OpenChain(slices.Concat(head.Chain, head.Previous)); err != nil {
		s.t.Errorf("of the head %+v: %v", head, err)
	}
	if old := s.head; head.Number != old.Number {
		tookOver := len(head.Takeovers) > len(old.Takeovers) && head.Takeovers[len(old.Takeovers)].From == old.Writer
		if head.Number != old.Number+1 || head.Writer != old.Writer && (old.IsOpen() != tookOver || !slices.Equal(head.Chain, old.Chain)) {
			s.t.Errorf("%+v follows %+v", head, old)
		}
		s.head, s.history[head.Number] = head, head
	}
}

// client implements generations.Files with the faults of NFS. Without yield it has none.
type client struct {
	*server
	yield func()
	seen  int // the oldest listing that it may still have
}

func (c *client) chance(n int) bool { return c.yield != nil && c.random.IntN(n) == 0 }

func (c *client) call() error {
	if c.yield != nil {
		c.yield()
	}
	if c.chance(40) {
		return errCrash
	}
	return nil
}

func (c *client) change() {
	c.changed()
	c.seen = len(c.listings) - 1
}

func (c *client) List() ([]string, error) {
	err := c.call()
	if !c.chance(2) {
		c.seen = len(c.listings) - 1
	}
	return c.listings[c.seen], err
}

func (c *client) Open(name string) (layer.File, func(), error) {
	err := c.call()
	content, exists := c.files[name]
	if err == nil && !exists {
		err = fs.ErrNotExist
	}
	return layer.File{ReaderAt: bytes.NewReader(content), Size: int64(len(content))}, func() {}, err
}

func (c *client) Delete(name string) error {
	err := c.call()
	if err == nil {
		delete(c.files, name)
		c.change()
	}
	return err
}

func (c *client) Create(temp string, write func(io.Writer) (string, error)) error {
	var content bytes.Buffer
	name, err := write(&content)
	if err := errors.Join(err, c.call()); err != nil {
		return err
	}
	c.files[temp] = nil
	c.change()
	link := func() error {
		if _, exists := c.files[temp]; !exists {
			return fs.ErrNotExist
		}
		if _, exists := c.files[name]; exists {
			return fs.ErrExist
		}
		c.files[name] = content.Bytes()
		delete(c.files, temp)
		c.change()
		return nil
	}
	if err := c.call(); err != nil {
		c.late = append(c.late, func() { _ = link() })
		return err
	}
	if err := link(); err != nil || !c.chance(20) {
		return err
	}
	return fs.ErrExist // the response was lost
}

// session does what an agent does with one copy, and checks that what it was promised holds.
func (c *client) session(id string) {
	store := generations.Store{Files: c}
	committed := func(r generations.Record, err error) bool {
		if got := c.history[r.Number]; err == nil && (got.Writer.ID != id || got.LastSave().Digest != r.LastSave().Digest) {
			c.t.Errorf("%+v was acknowledged, but that generation is %+v", r, got)
		}
		return err == nil
	}
	head, err := store.Head()
	takeover := ""
	if c.chance(8) {
		takeover = head.Writer.ID
	}
	next, ok := head.OpenFor(generations.Writer{ID: id}, takeover)
	if err != nil || !ok {
		return
	}
	for isOpen := committed(store.Commit(next)); isOpen && !c.chance(6); {
		if head, err := store.Head(); err == nil && head.Writer.ID == id {
			committed(store.Save(head, func(w io.Writer, _ *generations.Record) (layer.Result, error) {
				result := layer.Result{Digest: fmt.Sprint(c.random.Int64())}
				if !c.chance(3) {
					result.Header.Parent = head.LastSave().Digest
				}
				_, err := io.WriteString(w, result.Digest)
				return result, err
			}))
		}
	}
	for store.Release(id) != nil {
	}
	c.released[id] = true
}

//soak:also saves
func TestRandomWritersWithCrashesAndOutdatedListingsNeverLoseASave(t *testing.T) {
	seeds := soak.Size(uint64(20), 1000)
	for seed := range seeds {
		s := &server{
			t: t, random: rand.New(rand.NewPCG(seed, 0)), files: map[string][]byte{}, listings: [][]string{nil},
			history: map[int64]generations.Record{}, released: map[string]bool{},
		}
		s.run(3, 15)
		if t.Failed() {
			t.Fatalf("with the seed %d, the files are %v", seed, s.listings[len(s.listings)-1])
		}
	}
}

func (s *server) run(clients, sessions int) {
	var steps []func() (struct{}, bool)
	for i := range clients {
		step, stop := iter.Pull(func(yield func(struct{}) bool) {
			c := &client{server: s, yield: func() { yield(struct{}{}) }}
			for session := range sessions {
				c.session(fmt.Sprint("w", i, "-", session))
			}
		})
		defer stop()
		steps = append(steps, step)
	}
	for len(steps) > 0 {
		if len(s.late) > 0 && s.random.IntN(10) == 0 {
			s.late[0]()
			s.late = s.late[1:]
		}
		i := s.random.IntN(len(steps))
		for range 1 << s.random.IntN(7) { // the others may be away for many generations
			if _, running := steps[i](); !running {
				steps = slices.Delete(steps, i, i+1)
				break
			}
		}
		if s.head.IsOpen() && s.released[s.head.Writer.ID] {
			s.t.Errorf("the writer of %+v has released it", s.head)
		}
	}
	head, err := generations.Store{Files: &client{server: s}}.Commit(s.head)
	if want := 2 + len(head.Takeovers) + len(head.Chain) + len(head.Previous); err != nil || len(s.files) > want {
		s.t.Errorf("%+v has %d files, want at most %d: %v", head, len(s.files), want, err)
	}
}

func TestADirectoryCreatesExclusivelyAndLeavesNothingAfterAFailure(t *testing.T) {
	path := t.TempDir()
	dir := generations.Dir{OpenRoot: func() (*os.Root, error) { return os.OpenRoot(path) }}
	create := func(name, content string, fail error) error {
		return dir.Create("partial", func(w io.Writer) (string, error) {
			_, err := io.Copy(w, strings.NewReader(content))
			return name, errors.Join(err, fail)
		})
	}
	if err := errors.Join(create("a", "first", nil), create("empty", "", nil)); err != nil {
		t.Fatal(err)
	}
	if again, failed := create("a", "second", nil), create("b", "half", errCrash); !errors.Is(again, fs.ErrExist) || !errors.Is(failed, errCrash) {
		t.Errorf("the errors are %v and %v", again, failed)
	}
	// The link exists although the call fails, as after a repeated request.
	err := dir.Create("partial", func(w io.Writer) (string, error) {
		_, err := io.WriteString(w, "linked")
		return "c", errors.Join(err, os.Link(path+"/partial", path+"/c"))
	})
	names, _ := dir.List()
	if content, _ := os.ReadFile(path + "/a"); err != nil || string(content) != "first" || !slices.Equal(slices.Sorted(slices.Values(names)), []string{"a", "c"}) {
		t.Errorf("the directory has %v, and a has %q: %v", names, content, err)
	}
}

func TestArchivesWithoutARecordAreNotAnEmptyWorkspace(t *testing.T) {
	s := &server{listings: [][]string{{"sha256-0.layer", "7.abc.layer"}}}
	if head, err := (generations.Store{Files: &client{server: s}}).Head(); !errors.Is(err, generations.ErrDamaged) {
		t.Errorf("the head is %+v, %v", head, err)
	}
}
