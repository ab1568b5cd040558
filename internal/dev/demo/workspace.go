package demo

import (
	"context"
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
	"github.com/datalayer/node-mounts/internal/store/records"
)

const workspaceRef = "ada@7c2e5a90-6b1d-4e38-9f47-d05a3b8c61e2"

// stepWorkspace writes in one Pod, deletes that, and reads in the next.
func (n *node) stepWorkspace(ctx context.Context, s *Step) error {
	if problem := overlay.Problem(); problem != "" {
		s.Skipped = problem + " (in the demo, that is this machine)"
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	dir := n.inStore(workspaceRef)
	if err := dir.Create(ctx, records.KindWorkspace); err != nil {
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
	head, err := dir.Series().Head(ctx)
	for !head.Released && sleep(ctx, 5*time.Millisecond) == nil {
		head, err = dir.Series().Head(ctx)
	}
	isSaved := err == nil && head.Released && head.Newest().Exists()
	s.add("the Pod is deleted, and has saved", fmt.Sprintf("%d bytes on the shared volume", head.Newest().Added), isSaved)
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
	work := grant.Mount{Kind: grant.KindEmpty, Target: "work", Mode: grant.CopyOnWrite, Size: grant.MinSize, Workspace: workspaceRef}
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
