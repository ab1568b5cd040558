// Package statusfile defines the files through which the agent reports to node-mounts-sandbox, which
// runs in the Pod. The container's mount table cannot serve for that: gVisor lists no submounts in
// it, and it shows no failures.
//
// The two binaries may be of different versions, so names and fields can only be added.
package statusfile

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/datalayer/node-mounts/grant"
)

// File names. A target cannot start with a dot, so no mount can collide with them.
const (
	// Name is the status file, in the root of the Pod's tree. It exists before the tree is published.
	Name = ".node-mounts-status"
	// CoveredName is an empty file that the agent creates in kubelet's tmpfs, just before it publishes
	// the tree on top of it. A container that keeps seeing this file will never see the tree.
	CoveredName = ".node-mounts-covered"
)

// Status is the content of the status file. The tenant can read it, so it has no messages of mounts, which
// may name sources and Secrets.
type Status struct {
	// Mounted are the sorted targets. A target is added after its mount, and removed before its unmount.
	Mounted []string `json:"mounted,omitempty"`
	// Secrets are those of Mounted that have the kind secret.
	Secrets []string `json:"secrets,omitempty"`
	// Failed is keyed like grant.Status.Failed.
	Failed map[string]grant.Code `json:"failed,omitempty"`
	// Incomplete has each mounted target whose request (grant.Mount.Request) is incomplete. The value is one other
	// part of that request: a key of Failed, or a target that is pending or not granted.
	Incomplete map[string]string `json:"incomplete,omitempty"`
	// ChangesLost has each mounted target that is a workspace which was resumed without some of its changes.
	ChangesLost map[string]grant.Loss `json:"changes_lost,omitempty"`
	// Rewound has the last rewind of each mounted target that is a workspace which has been rewound.
	Rewound map[string]Rewind `json:"rewound,omitempty"`
	// Home is the mounted target at which the controller keeps a sandbox's $HOME, or "".
	Home string `json:"home,omitempty"`
	// Root identifies the filesystem that can be the root (package rootfs), or is "". A resize does not change it.
	Root string `json:"root,omitempty"`
	// Unreserved says why the Pod lacks the disk space that it has asked to reserve, and so must not start.
	Unreserved string `json:"unreserved,omitempty"`
}

// Rewind describes a rewind of a workspace.
type Rewind struct {
	// Checkpoint is the number of the checkpoint that it has added, which differs for each rewind. To is that of its target,
	// or the same number after the promotion of a fork.
	Checkpoint int64 `json:"checkpoint"`
	To         int64 `json:"to"`
}

// Encode returns the file's content, which is never empty.
func (s Status) Encode() []byte {
	text, _ := json.Marshal(s) // cannot fail: its times come from JSON
	return append(text, '\n')
}

// ErrCovered means that the directory is kubelet's tmpfs, and that the agent has published the tree on
// top of it or is about to.
var ErrCovered = errors.New("the agent's mounts cover the volume that this container sees")

// Read reads the status file of the volume at dir. Until the tree is visible there, it returns
// ErrCovered or fs.ErrNotExist.
func Read(dir string) (Status, error) {
	var s Status
	text, err := os.ReadFile(filepath.Join(dir, Name))
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Lstat(filepath.Join(dir, CoveredName)); err == nil {
			return s, ErrCovered
		}
	}
	if err != nil {
		return s, err
	}
	err = json.Unmarshal(text, &s)
	return s, err
}
