package fscheck

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

// shared is the folder in which all workers have files.
const shared = "shared"

// worker runs operations on its own names, one at a time, each in a random process. So its model needs
// no locks, and the correct result is always known.
type worker struct {
	*checker
	rand    *rand.Rand
	names   []*name
	folders [2]*folder
	link    string // a name that is there for a moment only
	linked  bool   // it may be there still
	open    []*descriptor
	seen    int64 // how many restarts this worker knows of

	lastRecoveryCheck time.Time // the last call of syncAfterFault
}

func newWorker(c *checker, number int) *worker {
	w := &worker{checker: c, rand: rand.New(rand.NewPCG(c.Seed, uint64(number))), link: fmt.Sprintf("link%d", number)}
	add := func(path string, in *folder) *name {
		n := &name{path: path, folder: in, may: []content{{gone: true}}}
		w.names = append(w.names, n)
		return n
	}
	for _, n := range []string{"x", "y", shared + "/x"} {
		add(fmt.Sprint(n, number), nil)
	}
	for i, letter := range []string{"a", "b"} {
		d := &folder{path: fmt.Sprint(letter, number)}
		d.names = []*name{add(d.path+"/x", d), add(d.path+"/y", d)}
		w.folders[i] = d
	}
	return w
}

// addNames adds the names that the worker uses.
func (c *worker) addNames(known map[string]bool) {
	known[c.link] = true
	for _, n := range c.names {
		known[n.path] = true
	}
	for _, d := range c.folders {
		known[d.path] = true
	}
}

func (c *worker) work() {
	for !c.stopped() {
		if c.seen != c.served.Load() {
			c.restarted()
			continue
		}
		c.syncAfterFault()
		c.step()
	}
}

func (c *worker) step() {
	if len(c.open) > 0 && (len(c.open) > 8 || c.rand.IntN(2) == 0) {
		c.onDescriptor(c.open[c.rand.IntN(len(c.open))])
		return
	}
	n := c.names[c.rand.IntN(len(c.names))]
	switch r := c.rand.IntN(100); {
	case r < 5:
		all := c.all()
		c.list(all[c.rand.IntN(len(all))])
	case r < 10:
		c.onFolder()
	case n.doubt:
		c.inDoubt(n)
	default:
		c.onName(n)
	}
}

// restarted looks at everything after a restart: what was not acknowledged may be lost.
func (c *worker) restarted() {
	c.seen = c.served.Load()
	for _, d := range slices.Clone(c.open) {
		c.drop(d)
	}
	for _, d := range c.folders {
		d.doubt = true
	}
	for _, n := range c.names {
		n.doubt = true
	}
	c.compare()
}

// syncAfterFault finds out whether a fault has lost unacknowledged writes, if the filesystem writes in
// place. Either fsync fails, or the backend must have all of them. Until then the model cannot know what
// a read or a close of such a file should return.
func (c *worker) syncAfterFault() {
	previous := c.lastRecoveryCheck
	c.lastRecoveryCheck = time.Now()
	if !c.InPlace || !c.faults.mayHaveRecoveredSince(previous) {
		return
	}
	for _, d := range c.open {
		hasUnacknowledgedWrites := len(d.file.were) > 0
		if d.write && hasUnacknowledgedWrites && !d.file.broken {
			d.file.broken = true // lets this fsync fail; its success clears the flag
			c.flushed(d, c.through(d, call{Do: "fsync"}))
		}
	}
}

// finish closes and compares everything.
func (c *worker) finish() {
	if c.seen != c.served.Load() {
		c.restarted()
	}
	c.syncAfterFault()
	for _, d := range slices.Clone(c.open) {
		c.close(d)
	}
	c.compare()
	for _, dir := range c.all() {
		c.list(dir)
	}
}

// all returns every folder in which the worker has names.
func (c *worker) all() []string {
	return []string{".", shared, c.folders[0].path, c.folders[1].path}
}

func (c *worker) compare() {
	for _, n := range c.names {
		c.look(n)
		c.checkBackend(n)
	}
}

// result is what came of an operation. Where known is false, it has failed in a way that
// is allowed, and if it was not refused either, it may have happened.
type result struct {
	response
	entry          *entry
	process        int
	start          time.Time
	known, refused bool
}

func (r result) ok() bool { return r.known && r.Errno == 0 }

// through makes a call on a descriptor.
func (c *worker) through(d *descriptor, q call) result {
	q.FD = d.fd
	return c.do(d.process, q, []*name{d.file.name}, []*file{d.file}, 0)
}

// at has any process make a call that names paths.
func (c *worker) at(names []*name, q call, right ...syscall.Errno) result {
	var files []*file
	for _, n := range names {
		files = append(files, n.file)
	}
	return c.do(c.rand.IntN(len(c.processes)), q, names, files, right...)
}

// do has a process make a call on some files, and fails the test unless it returns one of the errnos in
// right, or success if none is given.
func (c *worker) do(p int, q call, names []*name, files []*file, right ...syscall.Errno) result {
	if len(right) == 0 {
		right = []syscall.Errno{0}
	}
	var f *file
	if len(files) > 0 {
		f = files[0]
	}
	operation, refusing := q.Do, false
	if q.Path == "" {
		refusing = f.broken
		if f.name == nil {
			operation += " removed"
		}
	}
	e := c.history.add(&entry{process: p, call: q, result: "no response yet", names: names, files: files})
	if q.Path != "" {
		c.gate.RLock()
		defer c.gate.RUnlock()
		if q.Do != "symlink" { // its path is beside the link
			q.Path = filepath.Join(c.Dir, q.Path)
		}
	}
	if q.To != "" {
		q.To = filepath.Join(c.Dir, q.To)
	}
	if q.writes() {
		q.Data = stamped(e.number, q.Offset, q.Length)
	}
	dead := c.seen != c.served.Load()
	if dead && q.Do != "close" {
		c.history.ended(e, "not done, the filesystem was restarted")
		return result{}
	}
	start := time.Now()
	a, err := c.processes[p].do(q)
	if err != nil {
		c.failOnNames(names, f, "%s: %v", e.call, err)
	}
	r := result{response: a, entry: e, process: p, start: start}
	if len(q.Data) > 0 {
		r.Data = q.Data
	}
	c.history.ended(e, outcome(q, a))
	switch {
	case dead:
	case slices.Contains(right, a.Errno):
		r.known = true
	case a.Errno != 0 && c.MayRefuse != nil && c.MayRefuse(operation, a.Errno):
		r.refused = true
	case a.Errno != 0 && (c.faults.mayFail(start) || refusing || c.seen != c.served.Load() || c.MayFail != nil && c.MayFail(operation, a.Errno)):
	default:
		c.failOnNames(names, f, "%s: %s; right is %s", e.call, outcome(q, a), errnoNames(right))
	}
	return r
}

func outcome(q call, a response) string {
	switch {
	case a.Errno != 0:
		return a.Errno.Error()
	case q.Do == "open":
		return fmt.Sprintf("descriptor %d", a.N)
	case q.Do == "read" || q.Do == "look":
		return fmt.Sprintf("%d bytes", len(a.Data))
	case q.Do == "write" || q.Do == "stat":
		return fmt.Sprintf("%d bytes", a.N)
	}
	return "ok"
}

func errnoNames(all []syscall.Errno) string {
	text := ""
	for i, errno := range all {
		if i > 0 {
			text += " or "
		}
		if errno == 0 {
			text += "success"
		} else {
			text += errno.Error()
		}
	}
	return text
}

// checkBackend looks at a file in the store.
func (c *worker) checkBackend(n *name) {
	if c.ReadBackend == nil {
		return
	}
	start := time.Now()
	data, err := c.ReadBackend(n.path)
	got := content{bytes: data, gone: errors.Is(err, fs.ErrNotExist)}
	if err != nil && !got.gone {
		if !c.faults.mayFail(start) {
			c.fail(n, n.file, "%s cannot be read in the store: %v", n.path, err)
		}
		return
	}
	if !n.has(got) {
		c.fail(n, n.file, "the store has a wrong content of %s: %s", n.path, c.against(n.may, got))
	}
}

// against describes how a content differs from the most similar correct one.
func (c *worker) against(right []content, got content) string {
	nearest, same := right[0], -1
	for _, r := range right {
		if n := common(r.bytes, got.bytes); !r.gone && n > same {
			nearest, same = r, n
		}
	}
	var text string
	switch {
	case got.gone:
		text = fmt.Sprintf("there is no file, and should be one of %d bytes", len(nearest.bytes))
	case nearest.gone:
		text = "there should be no file; " + c.history.difference(nil, got.bytes, 0)
	default:
		text = c.history.difference(nearest.bytes, got.bytes, 0)
	}
	if len(right) > 1 {
		text += fmt.Sprintf("\n\tafter what has failed, %d other contents would be right too", len(right)-1)
	}
	return text
}

// list compares the listing of a directory with the model.
func (c *worker) list(dir string) {
	for _, d := range c.folders {
		if d.path == dir && (d.doubt || !d.there) {
			return
		}
	}
	names := slices.DeleteFunc(slices.Clone(c.names), func(n *name) bool { return path.Dir(n.path) != dir })
	a := c.at(names, call{Do: "readdir", Path: dir})
	if !a.ok() {
		return
	}
	for _, n := range names {
		if !n.doubt && slices.Contains(a.Names, path.Base(n.path)) != (n.file != nil) {
			c.fail(n, n.file, "the folder of %s lists %q", n.path, a.Names)
		}
	}
	for _, found := range a.Names {
		if !c.known[path.Join(dir, found)] && (c.IsTemporary == nil || !c.IsTemporary(found)) {
			c.fail(names[0], nil, "%s is listed, but was never created", path.Join(dir, found))
		}
	}
}
