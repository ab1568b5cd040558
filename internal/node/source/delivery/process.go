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
	Prepare(ctx context.Context, m plan.Mount, c Credential, at RunEnvironment, onCredential func(error)) (*ProcessSpec, error)
	// Resume goes on serving a process that an earlier agent started with this note.
	Resume(ctx context.Context, note []byte, ref secret.Ref, at RunEnvironment, onCredential func(error)) (end func(), err error)
	// ExplainExit says what an exit status of the program means. words is the sentence that it
	// ended with, "" where there was none.
	ExplainExit(status int, output string) ExitResult
}

// RunEnvironment is where a process will run.
type RunEnvironment struct {
	supervisor.Info
	// CacheDir is a folder of its own that the process may write to, "" where there is none.
	CacheDir string
}

// ProcessSpec is a process to be. Its descriptor 3 is the FUSE device. It answers no request
// before it has found what it serves, and STATFS by asking its server, within seconds
// and with an error where that does not answer.
type ProcessSpec struct {
	Name        string   // what the filesystem is called: fuse.NAME
	Executable  string   // a file of the agent's image
	Args, Env   []string // Args[0] is the program's name
	Files       []*os.File
	MemoryLimit int64 // resident bytes it may have, 0 for no limit
	// ResumeData is what an agent that comes later needs for Resume. It may hold a secret
	// that is worth nothing elsewhere.
	ResumeData []byte
	// Cleanup is called once: the process has ended, or was never started.
	Cleanup func()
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
	// StartTimeout is how long a filesystem may take for its first answer.
	StartTimeout time.Duration
	Budget       *deadline.Budget
	Log          *slog.Logger
	// Lifetime is the agent's.
	Lifetime context.Context //nolint:containedctx // see above
	// OnChange is told the Pod of which a process has ended, or a credential has changed.
	OnChange func(uid string)
	// OnDataLoss is told of a mount that was released, and not all that was written to it is
	// stored.
	OnDataLoss func(s Attachment, why string)

	mu        sync.Mutex
	recovered bool // the supervisor has said which processes run
	// processes are those of mounts that stand or are about to, also those that have
	// ended, by the device of their filesystem.
	processes map[mnt.Dev]*process
	watched   map[string]bool // the supervisor's ids of those whose end will be noticed
	lastUID   int
}

var (
	_ Mounter  = (*Process)(nil)
	_ Releaser = (*Process)(nil)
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
	// MinBackoff is how long to wait before another one is tried, 0 for as long as usual.
	MinBackoff time.Duration
}

func (e *ProcessError) Error() string { return e.Reason }

// firstUID is the uid of the first process: far from those of people, of services
// and of the ranges that are given to user namespaces.
const firstUID = 2_000_000_000

// process is one filesystem's process. What changes is guarded by Process.mu.
type process struct {
	key, podUID string // uid is the Pod's
	kind        grant.Kind
	dev         mnt.Dev
	childID     string             // the supervisor's, once it runs
	conn        mnt.FUSEConnection // of the filesystem; nil where it could not be opened
	cleanup     func()             // Run.End
	adopted     bool               // it is watched by this agent
	exited      chan struct{}      // closed with end
	exit        *ExitResult

	probeErr      error       // why it, or its server, did not answer when it was asked
	credentialErr error       // why its credential cannot be used any more
	released      *Attachment // its mount stands no more
}

// Mount implements Maker: it makes a mount, and starts the process that serves it.
func (d *Process) Mount(ctx context.Context, g Grant) (Mount, error) {
	runner := d.Runners[g.Kind()]
	switch {
	case d.Supervisor == nil || runner == nil:
		return Mount{}, &ProcessError{Code: grant.CodeProcessUnsupported, Reason: "this agent runs no filesystem process for the kind " + string(g.Kind())}
	case !d.isRecovered():
		return Mount{}, ErrNotRecovered
	}
	p := &process{key: mountKey(g.UID, g.Target()), podUID: g.UID, kind: g.Kind(), cleanup: func() {}, adopted: true, exited: make(chan struct{})}
	made, err := d.start(ctx, p, runner, g)
	if err != nil {
		d.discard(p)
		return Mount{}, err
	}
	if err := d.awaitFirstResponse(ctx, made, p); err != nil {
		err = p.explainStartFailure(ctx, err)
		d.discard(p)
		made.Close()
		return Mount{}, err
	}
	return Mount{Detached: made, Done: func(attached bool) {
		if !attached {
			d.discard(p)
		} else if g.Dead != nil {
			d.closeConnection(d.unregister(g.Dead.Dev, p.key), false)
		}
	}}, nil
}

func (d *Process) start(ctx context.Context, p *process, runner Runner, g Grant) (mnt.Detached, error) {
	info, _, err := d.Supervisor.List(ctx)
	if err != nil {
		return nil, supervisorError(err)
	}
	at := RunEnvironment{Info: info}
	cache := ""
	if info.CacheRoot != "" {
		cache = strings.ToLower(rand.Text())
		at.CacheDir = info.CacheRoot + "/" + cache
	}
	run, err := runner.Prepare(ctx, g.Mount, g.Credential, at, func(err error) { d.setCredentialError(p, err) })
	if err != nil {
		return nil, err
	}
	p.cleanup = sync.OnceFunc(run.Cleanup)
	defer closeAll(run.Files)
	fs, device, err := mnt.OpenFUSE(run.Name, g.Source())
	if err != nil {
		return nil, err
	}
	defer device.Close()
	fs.ReadOnly = g.ReadOnly()
	made, err := d.Table.Mount(fs, g.Flags())
	if err != nil {
		return nil, err
	}
	if err := d.startChild(ctx, p, made, run, device, cache); err != nil {
		made.Close()
		return nil, err
	}
	return made, nil
}

// startChild gives the device of a mount to a new process.
func (d *Process) startChild(ctx context.Context, p *process, made mnt.Detached, run *ProcessSpec, device *os.File, cache string) error {
	root, err := made.Root()
	if err != nil {
		return err
	}
	place, err := d.Table.Stat(root)
	root.Close()
	if err != nil {
		return err
	}
	conn, err := d.Table.OpenFUSEConnection(place.Dev)
	if err != nil {
		return err
	}
	uid := d.register(p, place.Dev, conn)
	executable, err := os.Open(run.Executable)
	if err != nil {
		return &ProcessError{Code: grant.CodeProcessUnsupported, Reason: "the agent's image has no " + run.Executable}
	}
	defer executable.Close()
	_, child, pidfd, err := d.Supervisor.Start(ctx, supervisor.Start{
		Use: p.key, Note: childNote{Owner: d.Owner, Dev: place.Dev, Runner: run.ResumeData}.encode(), Args: run.Args, Env: run.Env, UID: uid, GID: uid,
		Memory: run.MemoryLimit, CacheName: cache, Program: executable, Files: append([]*os.File{device}, run.Files...),
	})
	if err != nil {
		return supervisorError(err)
	}
	d.watch(p, child.ID, pidfd)
	return nil
}

// register makes p the one that serves the filesystem with this device, and returns a user that
// no other process has.
func (d *Process) register(p *process, dev mnt.Dev, conn mnt.FUSEConnection) (uid int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.processes == nil {
		d.processes = make(map[mnt.Dev]*process)
	}
	p.dev, p.conn = dev, conn
	d.processes[dev] = p
	d.lastUID++
	return d.lastUID
}

// awaitFirstResponse asks a mount that is attached nowhere yet for what its process and, behind it,
// its server answer. The names in it are not asked for: there may be so many that it
// takes minutes, and a Runner's program answers nothing before it has found its source.
func (d *Process) awaitFirstResponse(ctx context.Context, made mnt.Detached, p *process) error {
	root, err := made.Root()
	if err != nil {
		return err
	}
	_, err = deadline.Do(ctx, d.Budget, d.StartTimeout, func() (struct{}, error) {
		defer root.Close()
		return struct{}{}, mountcheck.Statfs(root)
	}, nil, deadline.Key{Name: "process:" + p.key, Limit: 1})
	if errors.Is(err, deadline.ErrHung) {
		err = &ProcessError{Code: grant.CodeMountFailed, Reason: fmt.Sprintf("the filesystem did not answer within %s", d.StartTimeout)}
	}
	return err
}

// setCredentialError is told what becomes of the credential of a process.
func (d *Process) setCredentialError(p *process, err error) {
	d.mu.Lock()
	changed := (p.credentialErr == nil) != (err == nil) || err != nil && err.Error() != p.credentialErr.Error()
	p.credentialErr = err
	if changed {
		p.probeErr = nil // what it said with the credential before
	}
	serves := d.processes[p.dev] == p
	d.mu.Unlock()
	if changed && serves {
		d.OnChange(p.podUID)
	}
}

// childNote is what the supervisor keeps for a later agent.
type childNote struct {
	Owner  string  `json:"owner,omitempty"`
	Dev    mnt.Dev `json:"dev"`
	Runner []byte  `json:"runner,omitempty"`
}

func (n childNote) encode() []byte {
	b, _ := json.Marshal(n) // numbers and bytes
	return b
}

func decodeNote(c supervisor.Child) childNote {
	var n childNote
	_ = json.Unmarshal(c.Note, &n) // one that is not ours is nobody's
	return n
}

func closeAll(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}
