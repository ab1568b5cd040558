// Package workspace opens, saves and releases the workspaces of a node. ARCHITECTURE.md contains the state diagram, and
// docs/design/store.md#the-lock the reasons for this design.
//
// A workspace lives in the store, as a series of numbered records. The newest record names the current checkpoint, and
// the writer that holds the lock. A writer is one copy (package overlay) on one node. Committing the next record is the
// only way to lock, save or release a workspace, and of two writers that try, one fails.
//
// # Words
//
//   - "The copy's record" is not one of those records. It is the file copy.json on the node, which describes the copy.
//   - "The lock" is the workspace's, in the store. "The copy's lock" is a mutex in this process (Copy.Lock), and a "turn"
//     is a place in a queue of this process (package turn).
//   - An "entry" is one mount in a Pod's grant annotation. The "base" is the commit, image or snapshot beneath a copy.
//   - A "kept image" is the disk image of a released copy. The node caches it, so that the next Pod there needs
//     only the files that have changed since.
//   - An "index" lists the files of a checkpoint. It is kept with the copy, so that finding changes needs no store.
//
// # The life of a copy
//
// Each [State] runs its steps in this order. state.go lists all transitions.
//
//	Opening      read the store; fetch the base; write the copy's record; commit the lock        open.go
//	Restoring    restore what the image lacks of the checkpoint; create the marker "unsaved"     restore.go
//	Open         the Pod writes; commit a checkpoint at each interval, and on request            save.go
//	             commit one at once when the Pod is about to end, or the agent stops             urgent.go
//	             prune the store while no requested or final save waits                          prune.go
//	             carry out a pending drop of history in the same way                             requests.go
//	Unmounting   the agent unmounts; make the copy read-only; commit a checkpoint; verify        rewind.go
//	Rewinding    rename "unsaved" to "rewinding"; write the target; commit; rename it back       rewind.go
//	Finalizing   make the copy read-only; commit the last checkpoint                             release.go
//	Releasing    remove the marker "unsaved"; commit the release; delete the copy                release.go
//
// A Git base is stored in the background from Open on, and at the latest by the final save (base.go).
//
// If another writer has taken the workspace over, Superseded and Recovering replace Open and Finalizing. Their saves go
// beside the workspace, as recovered changes, and never into it.
//
// [Manager.Mount] runs the first two states in the goroutine of its caller. From then on the workspace has its own
// goroutine (saver.go), which retries each step until it succeeds. It needs neither the Pod nor the API server. While
// the copy has no changes, it reads the store once a minute (reads.go).
//
// # A rewind
//
// The workspace controller commits a rewind as pending and names that record on the Pod, so the saver reads it. The
// Status asks the agent to unmount the copy. Unless the agent refuses, it then mounts the copy again like any missing
// mount, and that call of [Manager.Mount] runs the remaining steps. So the Pod's status reports their progress and
// their errors, and a revocation cancels them. The rewind is committed last. If it fails or is canceled before that
// commit, the copy returns to the newest checkpoint, which is the state that the Pod last saw.
//
// # If the store is damaged
//
// A restore that meets damage fails, unless the user has accepted the loss of those files. A copy that still holds the
// files heals the store instead: a record with damage or a missing pack has no [stored.Head.Parent], so a save starts
// at once, reads the whole copy, and stores the chunks that are missing.
//
// A copy whose own filesystem is damaged supersedes itself (failure.go).
//
// # If the agent dies
//
// The state is not persisted. The next agent derives it from the files in the copy's directory (see facts), and repeats
// that state's steps, which is always safe:
//
//	record   marker      granted   state
//	no                             none: nothing was locked, or it has been released. Package overlay deletes the remains
//	yes      none                  Releasing: no Pod has mounted the copy, or all of its changes are stored
//	yes      unsaved     no        Finalizing
//	yes      unsaved     yes       Open, and Unmounting again if a rewind is still pending
//	yes      rewinding   no        Releasing: the workspace controller completes a rewind that is still pending
//	yes      rewinding   yes       Rewinding
//
// So if the agent dies between the commit of the final save and the release, nothing is lost, and the workspace stays
// locked: its next Pod waits, and no timeout ends that. The next agent on the same node starts in Finalizing, finds that
// nothing has changed since the store's newest checkpoint, and goes on to Releasing. If the marker was already removed, it
// starts there. Only if the node never returns does the next Pod need a takeover, which continues from that checkpoint.
//
// The node remembers no record number. Each save of changes reads the newest record first, so a commit whose result was
// lost needs no recovery, and a takeover is noticed before anything is written.
//
// # Who deletes the local copy
//
// This package deletes the copy, in workspace.release, after the release is committed or the store has no record of the
// workspace. (If an open fails before the copy has a record, abortOpen deletes the empty remains.) `node-mounts
// discard`, the end of the Pod and the controllers never delete it. The copy's image may become a kept image first. A
// kept image is deleted when the disk needs the space, or the workspace is purged or its history dropped. Changes
// that are not stored are deleted only if the store's newest record is a tombstone, or says that the user has discarded
// a failed copy. A deleted workspace that is retained still gets its final save.
package workspace
