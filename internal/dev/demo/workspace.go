package demo

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
)

const workspaceUID = "7c2e5a90-6b1d-4e38-9f47-d05a3b8c61e2"

// stepWorkspace writes in one Pod, deletes that, and reads in the next.
func (n *node) stepWorkspace(ctx context.Context, s *Step) error {
	if problem := overlay.Problem(); problem != "" {
		s.Skipped = problem + " (in the demo, that is this machine)"
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	dir := filepath.Join(n.sim.SharedVolume, storedir.Root, storedir.Dir(namespace, workspaceUID))
	if err := os.MkdirAll(dir, 0o700); err != nil { // as the controller does for a Workspace
		return err
	}
	const text = "half done"
	notes := sandboxPath("work/notes.txt")
	err := n.withWorkspace(ctx, s, "monday", "e41b7c36-9a52-4d07-8c1f-2b6d90f3a751", func(box *sandbox) {
		s.try("writing work/notes.txt", box.WriteFile(notes, []byte(text), 0o644), nil)
	})
	if err != nil {
		return err
	}
	store := generations.Store{Files: generations.Dir{OpenRoot: func() (*os.Root, error) { return os.OpenRoot(dir) }}}
	head, err := store.Head()
	for !head.Released && sleep(ctx, 5*time.Millisecond) == nil {
		head, err = store.Head()
	}
	s.add("the Pod is deleted, and has saved", fmt.Sprintf("%d bytes on the shared volume", head.LastSave().Size), err == nil && head.Released && len(head.Chain) > 0)
	return n.withWorkspace(ctx, s, "tuesday", "92d8f0a4-3c67-4b15-a0e9-5f7c1d4b8e63", func(box *sandbox) {
		got, err := box.ReadFile(notes)
		s.add("it reads work/notes.txt", string(got), err == nil && string(got) == text)
	})
}

// withWorkspace starts a Pod, mounts the workspace, calls use, and deletes the Pod.
func (n *node) withWorkspace(ctx context.Context, s *Step, name, uid string, use func(*sandbox)) error {
	box, err := n.startPod(ctx, name, uid)
	if err != nil {
		return err
	}
	work := grant.Mount{Kind: grant.KindEmpty, Target: "work", Mode: grant.CopyOnWrite, Size: grant.MinSize, Workspace: "ada@" + workspaceUID}
	req, err := n.writer.Grant(ctx, client.PodRef{Namespace: namespace, Name: name}, work)
	if err != nil {
		return err
	}
	st, err := n.writer.Wait(ctx, req)
	if err != nil {
		return err
	}
	if s.addStatus("the Pod "+name+" mounts the workspace", st) {
		use(box)
	}
	return n.deletePod(ctx, box)
}
