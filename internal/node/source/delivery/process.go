package delivery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Supervisor runs processes that outlive the agent. *supervisor.Client implements it.
type Supervisor interface {
	List(ctx context.Context) (supervisor.Info, []supervisor.Child, error)
	Start(ctx context.Context, s supervisor.Start) (supervisor.Info, supervisor.Child, *os.File, error)
	Pidfd(ctx context.Context, id string) (*os.File, error)
	Child(ctx context.Context, id string) (supervisor.Child, error)
	Stop(ctx context.Context, id string, grace time.Duration) error
	Forget(ctx context.Context, id string) error
}

var _ Supervisor = (*supervisor.Client)(nil)

// Runner describes how to run the FUSE process of one kind.
type Runner interface {
	// Prepare validates a grant and its Secret, before anything is mounted, and returns the process
	// to run. The runner calls onCredential whenever the credential's state changes later: with nil
	// if it is usable, otherwise with the reason.
	Prepare(ctx context.Context, m plan.Mount, c Credential, env RunEnvironment, onCredential func(error)) (*ProcessSpec, error)
	// Resume resumes serving credentials to a process that an earlier agent started. resumeData is
	// its ProcessSpec.ResumeData, and cleanup has the role of ProcessSpec.Cleanup.
	Resume(ctx context.Context, resumeData []byte, ref secret.Ref, env RunEnvironment, onCredential func(error)) (cleanup func(), err error)
	// ExplainExit interprets the process's exit status. output is its last error message, or "".
	ExplainExit(status int, output string) ExitResult
}

// OutageExplainer is implemented by a Runner that has a better message than the generic one for a
// running process that cannot reach its server.
type OutageExplainer interface {
	ExplainOutage() string
}

// RunEnvironment describes where a process will run.
type RunEnvironment struct {
	supervisor.Info
	// CacheDir is a private directory that the process may write to, or "" if there is none.
	CacheDir string
}

// ProcessSpec describes a FUSE process to start. Its file descriptor 3 is the FUSE device. The
// process must not respond to any request before it has found its source. It must handle STATFS by
// contacting its server, and respond within seconds, with an error if the server is unreachable.
// The last line "warning: TEXT" that it has printed is a writable mount's Warning.
type ProcessSpec struct {
	Name        string   // the filesystem type is fuse.NAME
	Executable  string   // a path in the agent's image
	Args, Env   []string // Args[0] is the process name
	Files       []*os.File
	MemoryLimit int64   // resident bytes; 0 means no limit
	Helper      *Helper // optional; the mount works without it
	// KeepCache passes the content of RunEnvironment.CacheDir on to the process that replaces this one.
	KeepCache bool
	// ResumeData is passed to Runner.Resume by a later agent. It may contain a secret that is
	// useless outside this node.
	ResumeData []byte
	// Cleanup is called once, after the process has exited or failed to start.
	Cleanup func()
}

// Process is the mounter for FUSE filesystems: buckets and bridges. It creates the mount and passes
// the FUSE device to a process that the supervisor runs, so that sandboxes are unaffected by a
// crash or rollout of the agent.
//
// After a revocation the process has stopGrace to upload pending writes. The FUSE connection is
// aborted, so files that are still open return only errors. A Sharer's process can have several mounts,
// and all this happens with the last.
//
// If the process exits, the sandbox sees EIO or ENOTCONN, never an empty directory. The dead mount
// stays until a new process has responded on a new mount, which then replaces it.
type Process struct {
	Defaults
	// Owner distinguishes this mounter's processes from others at the same supervisor.
	Owner      string
	Table      mnt.Table
	Supervisor Supervisor // nil if no process kind is enabled
	Runners    map[grant.Kind]Runner
	Budget     *deadline.Budget
	Log        *slog.Logger

	host       Host     // set by Start
	shareLocks sync.Map // maps each locked share key to a channel that is closed when it is unlocked

	mu        sync.Mutex // guards the fields below, and the mutable fields of every process and processMount
	recovered bool       // the supervisor has listed its processes
	// processes holds the process of every attached or nearly attached mount, even after it has
	// exited, by the device of its filesystem.
	processes map[mnt.Dev]*process
	watched   map[string]bool // supervisor IDs of the processes that a goroutine waits for
	lastUID   int             // the highest UID that a process has been given
}

var (
	_ Mounter    = (*Process)(nil)
	_ Maintainer = (*Process)(nil)
	_ Budgeter   = (*Process)(nil)
)

// Traits implements Mounter. Without a supervisor, Release knows no process, and open files keep working.
func (d *Process) Traits() Traits {
	return Traits{WaitingFor: "the filesystem's process is starting and has not responded yet", Slow: true, AbortsOnRelease: d.Supervisor != nil, MapsIDs: true}
}

// Errors of Process.
var (
	errNoSupervisor = &Error{
		Code:       grant.CodeMountFailed,
		Reason:     "the supervisor, which runs filesystem processes on this node, does not respond: check that its Pod is running there; the agent keeps retrying",
		MinBackoff: 300 * time.Millisecond, MaxBackoff: 300 * time.Millisecond, // replacing a supervisor takes a second or two
	}
	errStopping     = &Error{Code: grant.CodeNotReady, Reason: "the processes of the Pod's revoked buckets and bridges have not exited yet"}
	errNotRecovered = &Error{Code: grant.CodeNotReady, Reason: "the agent has not yet received the list of running processes from the supervisor"}
	errNotAdopted   = &Error{
		Code: grant.CodeNotReady, Reason: "the agent has not adopted the filesystem's process yet: the process is still running, and the agent keeps retrying",
	}
)

// startTimeout covers starting a FUSE process and its first request to a distant server.
const startTimeout = 15 * time.Second

// maxStoppingPerPod limits the processes of a Pod that were asked to stop and have not exited yet. At the
// limit, the Pod gets no new process.
const maxStoppingPerPod = 8

// firstUID is the UID of the first process. It is far from the UIDs of users and services. kubelet may give it
// to a Pod's user namespace too, but such a Pod sees neither the process nor its files.
const firstUID = 2_000_000_000

// process is the state of one FUSE process. Process.mu guards its mutable fields.
type process struct {
	key        string // Attachment.Key of the mount that it was started for
	shareKey   string // "" unless other grants may share it
	resumeData []byte
	supervisor supervisor.Info
	kind       grant.Kind
	dev        mnt.Dev
	childID    string             // the supervisor's ID; "" until the process has started
	conn       mnt.FUSEConnection // nil if it could not be opened
	keepsCache bool               // the supervisor keeps its cache until it is forgotten there
	adopted    bool               // this agent started or adopted it
	exited     chan struct{}      // closed when exit is set
	exit       *ExitResult

	warning  string      // the last one that was reported
	probeErr error       // result of the last probe
	released *Attachment // set by Release
	// mounts are by Attachment.Key. The last one stays after its release, because uploads need its credential.
	mounts map[string]*processMount
}

// processMount is one mount of a process's filesystem. Process.mu guards its mutable fields.
type processMount struct {
	podUID, target string
	attached       bool
	cleanup        func() // ProcessSpec.Cleanup; idempotent
	credentialErr  error  // why its credential is no longer usable
}

func newProcessMount(podUID, target string) *processMount {
	return &processMount{podUID: podUID, target: target, cleanup: func() {}}
}

func (m *processMount) key() string { return mountKey(m.podUID, m.target) }

// Mount implements Mounter.
func (d *Process) Mount(ctx context.Context, g Grant) (Mount, error) {
	runner := d.Runners[g.Kind()]
	switch {
	case d.Supervisor == nil || runner == nil:
		return Mount{}, &Error{Code: grant.CodeProcessUnsupported, Reason: "this agent runs no filesystem process for the kind " + string(g.Kind())}
	case !d.isRecovered():
		return Mount{}, errNotRecovered
	}
	if sharer, ok := runner.(Sharer); ok && g.ReadOnly() {
		return d.mountShared(ctx, sharer, g)
	}
	return d.mountNew(ctx, g, "")
}

// mountNew creates a FUSE mount, starts its process and waits for the first response. Later grants with
// the same shareKey may share the process; none has the key "".
func (d *Process) mountNew(ctx context.Context, g Grant, shareKey string) (Mount, error) {
	m := newProcessMount(g.Pod.UID, g.Target())
	p := &process{
		key: m.key(), shareKey: shareKey, kind: g.Kind(), adopted: true,
		mounts: map[string]*processMount{m.key(): m}, exited: make(chan struct{}),
	}
	detached, err := d.start(ctx, p, m, g)
	if err != nil {
		d.discard(p, m)
		return Mount{}, err
	}
	var warning string
	err = d.awaitFirstResponse(ctx, detached, p)
	if err == nil && !g.ReadOnly() {
		warning, err = d.fetchWarning(ctx, p)
	}
	if err != nil {
		err = p.explainStartFailure(ctx, err)
		d.discard(p, m)
		detached.Close()
		return Mount{}, err
	}
	return Mount{Detached: detached, Warning: warning, Done: d.doneFunc(p, m, g)}, nil
}

// doneFunc returns the Mount.Done of m. It discards m if it was not attached, and otherwise forgets the dead
// mount that m has replaced.
func (d *Process) doneFunc(p *process, m *processMount, g Grant) func(bool) {
	return func(attached bool) {
		d.mu.Lock()
		m.attached = attached
		d.mu.Unlock()
		if !attached {
			d.discard(p, m)
		} else if g.Dead != nil {
			d.forget(g.Dead.Dev, m.key())
		}
	}
}

// countStopping returns how many of a Pod's processes still run although they serve no mount.
func (d *Process) countStopping(children []supervisor.Child, podUID string) int {
	count := 0
	for _, c := range children {
		belongsToPod := strings.HasPrefix(c.Use, mountKey(podUID, ""))
		if !belongsToPod || c.Exit != nil {
			continue
		}
		if serves, _ := d.childState(c); !serves {
			count++
		}
	}
	return count
}

// start creates the FUSE mount of g, and has the supervisor start its process and its helper.
func (d *Process) start(ctx context.Context, p *process, m *processMount, g Grant) (mnt.Detached, error) {
	info, children, err := d.Supervisor.List(ctx)
	if err != nil {
		return nil, supervisorError(err)
	}
	if d.countStopping(children, g.Pod.UID) >= maxStoppingPerPod {
		return nil, errStopping
	}
	env := RunEnvironment{Info: info}
	var cache processCache
	if info.CacheRoot != "" {
		cache = d.cacheFor(g, children)
		env.CacheDir = info.CacheRoot + "/" + cache.name
	}
	onCredential := func(err error) { d.setCredentialError(p, m, err) }
	spec, err := d.Runners[p.kind].Prepare(ctx, g.ShiftOwner(g.IDs.UID, g.IDs.GID), g.Credential, env, onCredential)
	if err != nil {
		return nil, err
	}
	m.cleanup = sync.OnceFunc(spec.Cleanup)
	p.resumeData = spec.ResumeData
	p.supervisor = info
	defer closeAll(spec.Files)
	if spec.Helper != nil {
		defer spec.Helper.Socket.Close()
	}
	fs, device, err := mnt.OpenFUSE(spec.Name, g.Source())
	if err != nil {
		return nil, err
	}
	defer device.Close()
	fs.ReadOnly = g.ReadOnly()
	detached, err := d.Table.Mount(fs, g.Flags())
	if err != nil {
		return nil, err
	}
	if err := d.startChild(ctx, p, g, detached, spec, device, cache); err != nil {
		detached.Close()
		return nil, err
	}
	if spec.Helper != nil {
		if err := d.startHelper(ctx, p, fs, spec); err != nil {
			d.Log.Warn("starting a filesystem's helper", "use", p.key, "error", err)
		}
	}
	return detached, nil
}

// startChild has the supervisor start the process, and passes it the mount's FUSE device.
func (d *Process) startChild(ctx context.Context, p *process, g Grant, detached mnt.Detached, spec *ProcessSpec, device *os.File, cache processCache) error {
	info, err := mnt.StatRoot(d.Table, detached)
	if err != nil {
		return err
	}
	conn, err := d.Table.OpenFUSEConnection(info.Dev)
	if err != nil {
		return err
	}
	uid := d.register(p, info.Dev, conn)
	inheritsCache := cache.uid != 0
	if inheritsCache {
		uid = cache.uid
	}
	wantsToKeepCache := spec.KeepCache && cache.name != ""
	executable, err := os.Open(spec.Executable)
	if err != nil {
		return &Error{Code: grant.CodeProcessUnsupported, Reason: "the agent's image has no " + spec.Executable}
	}
	defer executable.Close()
	note := childNote{Owner: d.Owner, Dev: info.Dev, Runner: spec.ResumeData, ShareKey: p.shareKey, Pod: g.Pod, Target: g.Target(), Identity: g.Identity()}
	_, child, pidfd, err := d.Supervisor.Start(ctx, supervisor.Start{
		Use: p.key, Note: note.encode(), Args: spec.Args, Env: spec.Env, UID: uid, GID: uid,
		Memory: spec.MemoryLimit, Program: executable, Files: append([]*os.File{device}, spec.Files...),
		CacheName: cache.name, KeepCache: inheritsCache || wantsToKeepCache,
	})
	if err != nil {
		return supervisorError(err)
	}
	d.watch(p, child, pidfd)
	return nil
}

// register records p as the process of the filesystem dev, and allocates a unique UID for it.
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

// awaitFirstResponse calls statfs on the detached mount, which reaches the process and its server.
// It does not list the directory: that can take minutes, and a process responds only once it has
// found its source anyway.
func (d *Process) awaitFirstResponse(ctx context.Context, detached mnt.Detached, p *process) error {
	root, err := detached.Root()
	if err != nil {
		return err
	}
	defer root.Close()
	err = deadline.DoWithDup(ctx, d.Budget, startTimeout, root, mountcheck.Statfs, deadline.Key{Name: "process:" + p.key + p.dev.String(), Limit: 1})
	if errors.Is(err, deadline.ErrHung) {
		err = &Error{Code: grant.CodeMountFailed, Reason: fmt.Sprintf("the filesystem did not respond within %s", startTimeout)}
	}
	return err
}

// fetchWarning returns the warning that a process printed before its first response, or "".
func (d *Process) fetchWarning(ctx context.Context, p *process) (string, error) {
	child, err := d.Supervisor.Child(ctx, p.childID)
	if err != nil {
		return "", supervisorError(err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	p.warning = child.Warning
	return child.Warning, nil
}

// setCredentialError is the onCredential callback of a Runner.
func (d *Process) setCredentialError(p *process, m *processMount, err error) {
	d.mu.Lock()
	wasExcluded := errors.Is(m.credentialErr, credentials.ErrExcluded) // that is final
	// The error's text goes into the Pod's status, so another text needs a reconcile.
	changed := !wasExcluded && fmt.Sprint(err) != fmt.Sprint(m.credentialErr)
	if changed {
		m.credentialErr = err
		p.probeErr = nil // the probe used the previous credential
	}
	current := d.processes[p.dev] == p
	d.mu.Unlock()
	if changed && current {
		d.host.Enqueue(m.podUID)
	}
}

// childNote is the data that the supervisor stores with a process for later agents.
type childNote struct {
	Owner    string  `json:"owner,omitempty"`
	Dev      mnt.Dev `json:"dev"`
	Runner   []byte  `json:"runner,omitempty"`
	ShareKey string  `json:"shareKey,omitempty"`
	// These fields identify the grant that the process was started for. The journal forgets it at the
	// unmount, but lost writes may have to be reported after that.
	Pod      plan.Ref      `json:"pod"`
	Target   string        `json:"target"`
	Identity plan.Identity `json:"identity"`
}

func (n childNote) attachment() Attachment {
	return Attachment{Pod: n.Pod, Target: n.Target, Identity: n.Identity}
}

func (n childNote) encode() []byte {
	b, _ := json.Marshal(n) // cannot fail: only numbers, strings and bytes
	return b
}

func decodeNote(c supervisor.Child) childNote {
	var n childNote
	_ = json.Unmarshal(c.Note, &n) // a foreign note yields the zero value, which matches no mount
	return n
}

func closeAll(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}
