package workspace

import (
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/store/records"
)

const supersededMessage = "the workspace was taken over: this Pod's later changes are stored as recovered, and are not part of it"

var (
	// errSuperseded is the status of a superseded copy.
	errSuperseded = refuse(grant.CodeSuperseded, supersededMessage)
	// errStillRecovering refuses to mount a superseded copy. Its code makes the agent retry soon, and it gets a new copy
	// once this one is released.
	errStillRecovering = refuse(grant.CodeWorkspaceInUse, supersededMessage)
	errStillWritable   = refuse(grant.CodeSaveFailed, "a process still has a file of the revoked workspace open for writing: close it")
	// errRewindsFirst keeps content from a Pod that a pending rewind is about to replace. Its code makes the agent retry
	// soon, and that attempt rewinds.
	errRewindsFirst       = refuse(grant.CodeWorkspaceInUse, "the workspace is being rewound: wait")
	errSaveWhileRewinding = refuse(grant.CodeSaveFailed, "the workspace is being rewound: request the save again once it is mounted")
)

// BusyError refuses a rewind, because a process uses the workspace.
type BusyError struct {
	// Reason names the process, if that is known.
	Reason string
}

func (e *BusyError) Error() string {
	return "the workspace cannot be unmounted: " + e.Reason + ". End that process or move it out of the workspace, and rewind again"
}

// refuse returns an error whose code and message go into the Pod's status unchanged.
func refuse(code grant.Code, format string, args ...any) error {
	return &grant.Refusal{Code: code, Message: fmt.Sprintf(format, args...)}
}

// explainOpen puts an error of the store into words, for a mount of the workspace with this name.
func explainOpen(name string, err error) error {
	if other, ok := errors.AsType[*stored.LockedError](err); ok {
		return refuse(grant.CodeWorkspaceInUse, "the workspace %s is open in the Pod %s on the node %s, or waits for its final save: unmount it there, or wait. "+
			"Only if that node is lost, delete the Node, or set the takeover %s to lose the changes since the last save", name, other.Pod, other.Node, other.WriterID)
	}
	if errors.Is(err, records.ErrConflict) {
		return refuse(grant.CodeWorkspaceInUse, "another Pod is using the workspace")
	}
	if errors.Is(err, stored.ErrDeleted) {
		return refuse(grant.CodeWorkspaceRefused, "the workspace %s has been deleted, and its files are retained: create the Workspace again to continue with them", name)
	}
	if errors.Is(err, stored.ErrOtherGeneration) { // this code makes the agent retry soon
		return explainRecords(grant.CodeWorkspaceInUse, name, err)
	}
	return explainRecords(grant.CodeWorkspaceRefused, name, err)
}

// explainSave puts the error of a save or a release of the workspace with this name into words.
func (m *Manager) explainSave(name string, err error) error {
	switch {
	case errors.Is(err, fsfreeze.ErrTimeout):
		return refuse(grant.CodeSaveFailed, "the save would have paused the writes to the workspace for more than %s, and is tried again in some minutes: "+
			"stop the process that keeps writing to large files, or delete files if there are several 100,000, and request a save; "+
			"or unmount the workspace, or have copyOnWrite.maxPause raised", m.cfg.MaxPause)
	case errors.Is(err, fsfreeze.ErrBlocked):
		return refuse(grant.CodeSaveFailed, "a write to the workspace has not returned within %s, so the save is tried again in some minutes: "+
			"end the process that makes that write, and request a save", m.cfg.MaxPause)
	case overlay.IsFull(err):
		return refuse(grant.CodeNoSpace, "neither the node's disk nor the store has room for the save: free space in the store")
	}
	return explainRecords(grant.CodeSaveFailed, name, err)
}

// explainRequest says why a rewind or a drop has failed, without the node's paths.
func (m *Manager) explainRequest(request int64, err error) stored.Failure {
	_, isBusy := errors.AsType[*BusyError](err)
	f := stored.Failure{Request: request, Cause: err, Message: err.Error(), IsBusy: isBusy}
	if refusal, ok := errors.AsType[*grant.Refusal](overlay.ExplainDiskFull(err)); ok {
		f.Message = refusal.Message
	} else if errno, ok := errors.AsType[unix.Errno](err); ok {
		f.Message = fmt.Sprintf("%v: try again, or see the log of the node agent on %s", errno, m.host.Node)
	}
	return f
}

// explainRecords gives the code to the errors of reading the records of the workspace with this name.
func explainRecords(code grant.Code, name string, err error) error {
	switch {
	case errors.Is(err, records.ErrNewer):
		return refuse(code, "the workspace %s: %v", name, records.ErrNewer)
	case errors.Is(err, records.ErrDamaged):
		return refuse(code, "the workspace %s: %v: restore that file from a backup, or see \"A damaged workspace\" in the documentation", name, err)
	case errors.Is(err, records.ErrPurged):
		return refuse(code, "the workspace %s has been deleted, and its files have been purged", name)
	case errors.Is(err, stored.ErrOtherObject):
		return refuse(code, "the ID in the grant is not that of the workspace %s: write NAME@ID, with its status.storeID", name)
	case errors.Is(err, stored.ErrOtherGeneration):
		return refuse(code, "the store was replaced, and the workspace %s waits for the workspace controller: if this lasts, see its condition Ready, "+
			"and check that this node's agent has been restarted with the new store.generation", name)
	case errors.Is(err, fs.ErrNotExist):
		remedy := "restore it from a backup that has it. If there is none, its files are lost: delete the workspace, and create it again"
		if code == grant.CodeSaveFailed { // the node may have the only copy
			remedy = "keep the node, and follow \"Replace a lost store\" in the documentation"
		}
		return errors.Join(refuse(code, "the workspace %s does not exist in this node's store, as after the restore of an older backup: "+
			"an administrator should check that the node has the right shared volume or bucket, or else %s", name, remedy), err)
	}
	return err
}
