package delivery

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/secret"
)

// Supervisor runs processes that outlive the agent. *supervisor.Client is one.
type Supervisor interface {
	List(ctx context.Context) (supervisor.Info, []supervisor.Child, error)
	Start(ctx context.Context, s supervisor.Start) (supervisor.Info, supervisor.Child, *os.File, error)
	Pidfd(ctx context.Context, id string) (*os.File, error)
	Child(ctx context.Context, id string) (supervisor.Child, error)
	Stop(ctx context.Context, id string, grace time.Duration) error
	Forget(ctx context.Context, id string) error
}

var _ Supervisor = (*supervisor.Client)(nil)

// Runner says how the filesystems of a kind are run.
type Runner interface {
	// Prepare looks at a grant and its Secret, before anything is made, and says what
	// is to be run. tell hears what becomes of the credential afterwards: nil while it
	// can be used, and else why not.
	Prepare(ctx context.Context, m plan.Mount, c Credential, at Place, tell func(error)) (*Run, error)
	// Resume goes on serving a process that an earlier agent started with this note.
	Resume(ctx context.Context, note []byte, ref secret.Ref, at Place, tell func(error)) (end func(), err error)
	// Ended says what an exit status of the program means. words is the sentence that it
	// ended with, "" where there was none.
	Ended(status int, words string) Ending
}

// Place is where a process will run.
type Place struct {
	supervisor.Info
	// Cache is a folder of its own that the process may write to, "" where there is none.
	Cache string
}

// Run is a process to be. Its descriptor 3 is the FUSE device. It answers no request
// before it has found what it serves, and STATFS by asking its server, within seconds
// and with an error where that does not answer.
type Run struct {
	Name      string   // what the filesystem is called: fuse.NAME
	Program   string   // a file of the agent's image
	Args, Env []string // Args[0] is the program's name
	Files     []*os.File
	Memory    int64 // resident bytes it may have, 0 for no limit
	// Note is what an agent that comes later needs for Resume. It may hold a secret
	// that is worth nothing elsewhere.
	Note []byte
	// End is called once: the process has ended, or was never started.
	End func()
}

// Process delivers kinds whose filesystem is a process: buckets. The agent makes the
// mount and hands the FUSE device to a process that the supervisor runs, so that neither
// a crash nor a rollout of the agent is seen in a sandbox.
//
// After a revocation the process has a while to store what was written. Whoever still
// has a file open has errors, and nothing else: the connection is aborted.
//
// What the sandbox sees when the process ends: EIO or ENOTCONN, never an empty
// folder. The mount stands until another process has answered on another mount,
// which then takes its place.
type Process struct {
	// Owner tells the processes of one Process from those of another with the same supervisor.
	Owner      string
	Table      mnt.Table
	Supervisor Supervisor // nil: this agent runs none
	Runners    map[grant.Kind]Runner
	// Bound is how long a filesystem may take for its first answer.
	Bound  time.Duration
	Budget *deadline.Budget
	Log    *slog.Logger
	// Life is the agent's.
	Life context.Context //nolint:containedctx // see above
	// News is told the Pod of which a process has ended, or a credential has changed.
	News func(uid string)
	// Lost is told of a mount that was released, and not all that was written to it is
	// stored.
	Lost func(s Standing, why string)

	mu    sync.Mutex
	heard bool // the supervisor has said which processes run
	// processes are those of mounts that stand or are about to, also those that have
	// ended, by the device of their filesystem.
	processes map[mnt.Dev]*process
	watched   map[string]bool // the supervisor's ids of those whose end will be noticed
	lastUser  int
}

var (
	_ Maker    = (*Process)(nil)
	_ Supplier = (*Process)(nil)
)

// Errors of Process.
var (
	// ErrNoSupervisor: there is nobody who would run the process.
	ErrNoSupervisor = errors.New("the supervisor, which runs filesystem processes on this node, does not answer")
	// ErrNotRecovered: the agent has just started, and has not heard from the supervisor
	// which processes run.
	ErrNotRecovered = errors.New("the agent has not heard from the supervisor yet which processes run")
)

// ProcessError says why a process does not serve.
type ProcessError struct {
	Code   grant.Code
	Reason string
	// Pause is how long to wait before another one is tried, 0 for as long as usual.
	Pause time.Duration
}

func (e *ProcessError) Error() string { return e.Reason }

// firstUser is the uid of the first process: far from those of people, of services
// and of the ranges that are given to user namespaces.
const firstUser = 2_000_000_000

// process is one filesystem's process. What changes is guarded by Process.mu.
type process struct {
	use, uid string // uid is the Pod's
	kind     grant.Kind
	dev      mnt.Dev
	id       string         // the supervisor's, once it runs
	conn     mnt.Connection // of the filesystem; nil where it could not be opened
	finish   func()         // Run.End
	adopted  bool           // it is watched by this agent
	ended    chan struct{}  // closed with end
	end      *Ending

	silent     error     // why it, or its server, did not answer when it was asked
	credential error     // why its credential cannot be used any more
	released   *Standing // its mount stands no more
}

// Make implements Maker: it makes a mount, and starts the process that serves it.
func (d *Process) Make(ctx context.Context, g Grant) (Mount, error) {
	runner := d.Runners[g.Kind()]
	switch {
	case d.Supervisor == nil || runner == nil:
		return Mount{}, &ProcessError{Code: grant.CodeProcessUnsupported, Reason: "this agent runs no filesystem process for the kind " + string(g.Kind())}
	case !d.knows():
		return Mount{}, ErrNotRecovered
	}
	p := &process{use: useOf(g.UID, g.Target()), uid: g.UID, kind: g.Kind(), finish: func() {}, adopted: true, ended: make(chan struct{})}
	made, err := d.start(ctx, p, runner, g)
	if err != nil {
		d.abandon(p)
		return Mount{}, err
	}
	if err := d.answers(ctx, made, p); err != nil {
		err = p.explain(ctx, err)
		d.abandon(p)
		made.Close()
		return Mount{}, err
	}
	return Mount{Detached: made, Settle: func(attached bool) {
		if !attached {
			d.abandon(p)
		} else if g.Dead != nil {
			d.letGo(d.take(g.Dead.Dev, p.use), false)
		}
	}}, nil
}

func (d *Process) start(ctx context.Context, p *process, runner Runner, g Grant) (mnt.Detached, error) {
	info, _, err := d.Supervisor.List(ctx)
	if err != nil {
		return nil, noSupervisor(err)
	}
	at := Place{Info: info}
	cache := ""
	if info.CacheRoot != "" {
		cache = strings.ToLower(rand.Text())
		at.Cache = info.CacheRoot + "/" + cache
	}
	run, err := runner.Prepare(ctx, g.Mount, g.Credential, at, func(err error) { d.tellCredential(p, err) })
	if err != nil {
		return nil, err
	}
	p.finish = sync.OnceFunc(run.End)
	defer closeAll(run.Files)
	fs, device, err := mnt.FUSE(run.Name, g.Source())
	if err != nil {
		return nil, err
	}
	defer device.Close()
	fs.ReadOnly = g.ReadOnly()
	made, err := d.Table.Mount(fs, g.Flags())
	if err != nil {
		return nil, err
	}
	if err := d.hand(ctx, p, made, run, device, cache); err != nil {
		made.Close()
		return nil, err
	}
	return made, nil
}

// hand gives the device of a mount to a new process.
func (d *Process) hand(ctx context.Context, p *process, made mnt.Detached, run *Run, device *os.File, cache string) error {
	root, err := made.Root()
	if err != nil {
		return err
	}
	place, err := d.Table.At(root)
	root.Close()
	if err != nil {
		return err
	}
	conn, err := d.Table.Connection(place.Dev)
	if err != nil {
		return err
	}
	user := d.put(p, place.Dev, conn)
	program, err := os.Open(run.Program)
	if err != nil {
		return &ProcessError{Code: grant.CodeProcessUnsupported, Reason: "the agent's image has no " + run.Program}
	}
	defer program.Close()
	_, child, pidfd, err := d.Supervisor.Start(ctx, supervisor.Start{
		Use: p.use, Note: note{Owner: d.Owner, Dev: place.Dev, Runner: run.Note}.encode(), Args: run.Args, Env: run.Env, UID: user, GID: user,
		Memory: run.Memory, CacheName: cache, Program: program, Files: append([]*os.File{device}, run.Files...),
	})
	if err != nil {
		return noSupervisor(err)
	}
	d.watch(p, child.ID, pidfd)
	return nil
}

// put makes p the one that serves the filesystem with this device, and returns a user that
// no other process has.
func (d *Process) put(p *process, dev mnt.Dev, conn mnt.Connection) (user int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.processes == nil {
		d.processes = make(map[mnt.Dev]*process)
	}
	p.dev, p.conn = dev, conn
	d.processes[dev] = p
	d.lastUser++
	return d.lastUser
}

// answers asks a mount that is attached nowhere yet for what its process and, behind it,
// its server answer. The names in it are not asked for: there may be so many that it
// takes minutes, and a Runner's program answers nothing before it has found its source.
func (d *Process) answers(ctx context.Context, made mnt.Detached, p *process) error {
	root, err := made.Root()
	if err != nil {
		return err
	}
	_, err = deadline.Do(ctx, d.Budget, d.Bound, func() (struct{}, error) {
		defer root.Close()
		return struct{}{}, mountcheck.AsksServer(root)
	}, nil, deadline.Key{Name: "process:" + p.use, Limit: 1})
	if errors.Is(err, deadline.ErrHung) {
		err = &ProcessError{Code: grant.CodeMountFailed, Reason: fmt.Sprintf("the filesystem did not answer within %s", d.Bound)}
	}
	return err
}

// tellCredential is told what becomes of the credential of a process.
func (d *Process) tellCredential(p *process, err error) {
	d.mu.Lock()
	changed := (p.credential == nil) != (err == nil) || err != nil && err.Error() != p.credential.Error()
	p.credential = err
	if changed {
		p.silent = nil // what it said with the credential before
	}
	serves := d.processes[p.dev] == p
	d.mu.Unlock()
	if changed && serves {
		d.News(p.uid)
	}
}

// note is what the supervisor keeps for a later agent.
type note struct {
	Owner  string  `json:"owner,omitempty"`
	Dev    mnt.Dev `json:"dev"`
	Runner []byte  `json:"runner,omitempty"`
}

func (n note) encode() []byte {
	b, _ := json.Marshal(n) // numbers and bytes
	return b
}

func noteOf(c supervisor.Child) note {
	var n note
	_ = json.Unmarshal(c.Note, &n) // one that is not ours is nobody's
	return n
}

func closeAll(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}
