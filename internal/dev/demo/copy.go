package demo

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
)

func (n *node) overlayRoot() string { return filepath.Join(n.sim.Root, "cow") }

// inStore returns the directory of the workspace "NAME@ID".
func (n *node) inStore(ref string) recordstest.Dir {
	return recordstest.Dir{Volume: n.sim.SharedVolume, Namespace: namespace, Ref: ref}
}

// stepCopy uses a dataset and an empty directory as bases, because a repository would need git.
func (n *node) stepCopy(ctx context.Context, s *Step) error {
	if problem := overlay.Problem(); problem != "" {
		s.Skipped = problem + " (in the demo, that is this machine)"
		return nil
	}
	dataCopy := data
	dataCopy.Mode, dataCopy.Size = grant.CopyOnWrite, grant.MinSize
	work := grant.Mount{Kind: grant.KindEmpty, Target: "work", Mode: grant.CopyOnWrite, Size: grant.MinSize, AllowExec: true}
	// Without waiting for a target to appear, which would never end if the node cannot mount it.
	st, err := n.grant(ctx, s, "", dataCopy, work)
	if err != nil {
		return err
	}
	if !s.addStatus("the status", st) {
		return nil
	}
	if err := n.list(s); err != nil {
		return err
	}
	n.changeCopy(s)
	return nil
}

// changeCopy changes the copy of the dataset. The dataset belongs to root, and the copy's root directory
// to the sandbox's user, who can therefore delete and add files.
func (n *node) changeCopy(s *Step) {
	s.try("deleting mnist/README", n.sandbox.Remove(sandboxPath("mnist/README")), nil)
	s.try("writing mnist/labels", n.sandbox.WriteFile(sandboxPath("mnist/labels"), []byte("0 to 9\n"), 0o644), nil)

	var names []string
	entries, err := os.ReadDir(filepath.Join(n.sim.SharedVolume, data.Source))
	for _, e := range entries {
		names = append(names, e.Name())
	}
	s.add("the dataset on the shared volume is unchanged", strings.Join(names, ", "), err == nil && slices.Equal(names, []string{"README", "tool"}))
}

// addStatus records a check that the status is ready, with the agent's messages, and returns its result.
func (s *Step) addStatus(what string, st grant.Status) bool {
	seen := string(st.State)
	if len(st.Messages) > 0 {
		seen += fmt.Sprint(" ", st.Messages)
	}
	s.add(what, seen, st.State == grant.StateReady)
	return st.State == grant.StateReady
}
