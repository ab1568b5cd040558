package agent

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// writeJournal writes the Pod's record before a mount. If it fails, the mount must not happen: an agent that
// is killed would leave a mount that no record lists. The error is a *journalError.
func (r *reconciler) writeJournal() error {
	j := &r.state.journal
	j.bootID = r.cfg.BootID
	j.node = cmp.Or(r.cfg.Policy.Node, j.node) // Offline does not know the node's name
	err := r.cfg.Journal.Save(r.state.record())
	j.dirty = err != nil
	return r.node.journalFailed(err)
}

// tryWriteJournal writes the Pod's record after a mount or unmount. A failure stops nothing, and every
// reconcile starts by retrying the write. If the agent is killed first, the outdated record is safe:
//   - It may list a mount that was unmounted. The next agent finds it missing, removes its mount
//     point, and searches for uses again.
//   - It may list an attached mount as granting. The next agent unmounts and recreates it.
//   - It may lack the IDs that identify open files of an unmounted mount. The next agent then misses
//     a process that holds such a file; the mount is still unreachable by path, and the Pod is released.
func (r *reconciler) tryWriteJournal() { _ = r.writeJournal() }

// journalError means that the journal cannot be written, so nothing new can be mounted.
type journalError struct {
	dir   string
	cause error
}

// Error omits anything specific to a Pod, because the message appears in the status of all Pods.
func (e *journalError) Error() string {
	cause := e.cause
	if errno, ok := errors.AsType[syscall.Errno](e.cause); ok {
		cause = errno
	}
	remedy := "check the node's disk: the agent resumes once it can write there"
	if errors.Is(e.cause, unix.ENOSPC) || errors.Is(e.cause, unix.EDQUOT) {
		remedy = "free space on the node: the agent resumes automatically"
	}
	return fmt.Sprintf("the agent cannot write its journal in %s, so it mounts nothing new: %v: %s", e.dir, cause, remedy)
}

func (e *journalError) Unwrap() error { return e.cause }

func isJournalError(err error) bool {
	_, ok := errors.AsType[*journalError](err)
	return ok
}

// journalFailed wraps err in a *journalError and makes it the node's fault, until a resync finds
// the journal writable. It returns nil if err is nil.
func (n *nodeState) journalFailed(err error) error {
	if err == nil {
		return nil
	}
	wrapped := &journalError{dir: n.cfg.journalDir(), cause: err}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.fault == "" {
		n.setFault(&n.fault, wrapped.Error())
	}
	return wrapped
}

// checkJournal detects an unwritable journal before a Pod needs it. It also retries saving the PID
// namespace, which may have failed on a full disk.
func (a *Agent) checkJournal() error {
	if err := a.savePIDNamespace(); err != nil {
		return err
	}
	err := a.cfg.Journal.CheckWritable()
	return a.node.journalFailed(err)
}

const pidNamespacePath = "/proc/self/ns/pid"

// savePIDNamespace records the PID namespace in which the agent finds the processes of Pods, for
// Offline. From another namespace they may be invisible, and every Pod would appear to have exited.
func (a *Agent) savePIDNamespace() error {
	ns, err := os.Readlink(pidNamespacePath)
	if err != nil {
		return fmt.Errorf("identifying the agent's PID namespace: %w", err)
	}
	err = a.cfg.Journal.SetPIDNamespace(ns)
	return a.node.journalFailed(err)
}
