package demo

import (
	"context"
	"fmt"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
)

const (
	workspaceRef = "ada@7c2e5a90-6b1d-4e38-9f47-d05a3b8c61e2"
	// notesText is the content of the workspace's only file.
	notesText = "half done"
)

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
	notes := sandboxPath("work/notes.txt")
	err := n.withWorkspace(ctx, s, workspaceRef, "monday", "e41b7c36-9a52-4d07-8c1f-2b6d90f3a751", func(box *sandbox) {
		s.try("writing work/notes.txt", box.WriteFile(notes, []byte(notesText), 0o644), nil)
	})
	if err != nil {
		return err
	}
	head, err := awaitRelease(ctx, dir)
	isSaved := err == nil && head.Newest().Exists()
	s.add("the Pod is deleted, and has saved", fmt.Sprintf("%d bytes on the shared volume", head.Newest().Added), isSaved)
	return n.withWorkspace(ctx, s, workspaceRef, "tuesday", "92d8f0a4-3c67-4b15-a0e9-5f7c1d4b8e63", func(box *sandbox) {
		got, err := box.ReadFile(notes)
		s.add("it reads work/notes.txt", string(got), err == nil && string(got) == notesText)
	})
}

// awaitRelease returns the record that follows a workspace's final save.
func awaitRelease(ctx context.Context, dir recordstest.Dir) (records.Record, error) {
	for {
		head, err := dir.Series().Head(ctx)
		if err != nil || head.Released {
			return head, err
		}
		if err := sleep(ctx, 5*time.Millisecond); err != nil {
			return head, err
		}
	}
}

// stepRewind continues stepWorkspace. It deletes the file, and gets it back while the Pod runs.
func (n *node) stepRewind(ctx context.Context, s *Step) error {
	if problem := overlay.Problem(); problem != "" {
		s.Skipped = problem + " (in the demo, that is this machine)"
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	series := n.inStore(workspaceRef).Series()
	head, err := series.Head(ctx)
	if err != nil {
		return err
	}
	before := head.Newest().Number
	notes := sandboxPath("work/notes.txt")
	return n.withWorkspace(ctx, s, workspaceRef, "wednesday", "5b3e9d17-8f24-4a6c-b7d0-1c9a4e6f2853", func(box *sandbox) {
		s.try("deleting work/notes.txt", box.Remove(notes), nil)
		rewind, err := n.rewind(ctx, box, before)
		s.try(fmt.Sprint("rewinding to the checkpoint ", before), err, nil)
		got, err := box.ReadFile(notes)
		s.add("it reads work/notes.txt", string(got), err == nil && string(got) == notesText)
		s.add("another rewind would undo that", fmt.Sprint("the checkpoint ", rewind.Previous.Number, " has the deletion"), rewind.Previous.Number > before)
	})
}

// rewind acts as the workspace controller. It commits the request, and waits for its result.
func (n *node) rewind(ctx context.Context, box *sandbox, target int64) (records.Rewind, error) {
	head, err := n.inStore(workspaceRef).RequestRewind(ctx, target)
	if err != nil {
		return records.Rewind{}, err
	}
	return n.awaitRewind(ctx, box, head)
}

// awaitRewind names a record with a pending rewind or promotion on the Pod, and waits for the agent's report.
func (n *node) awaitRewind(ctx context.Context, box *sandbox, head records.Record) (records.Rewind, error) {
	dir := n.inStore(workspaceRef)
	pods := n.client.CoreV1().Pods(namespace)
	requests := grant.SaveRequests{head.Writer.ID: {Record: head.Number}}
	patch := fmt.Appendf(nil, `{"metadata":{"annotations":{%q:%q}}}`, n.names.SaveRequests, *requests.Encode())
	pod, err := pods.Patch(ctx, box.name, types.MergePatchType, patch, metav1.PatchOptions{})
	for err == nil {
		reports := grant.DecodeWorkspaceReports(pod.Annotations[n.names.WorkspaceReports])
		if reports[head.Writer.ID].Rewind == head.Rewind.Request {
			head, err = dir.Series().Head(ctx)
			return head.Rewind, err
		}
		if err = sleep(ctx, 5*time.Millisecond); err == nil {
			pod, err = pods.Get(ctx, box.name, metav1.GetOptions{})
		}
	}
	return records.Rewind{}, err
}

// withWorkspace starts a Pod, mounts the workspace "NAME@ID", calls use, and deletes the Pod.
func (n *node) withWorkspace(ctx context.Context, s *Step, ref, name, uid string, use func(*sandbox)) error {
	box, err := n.startPod(ctx, name, uid)
	if err != nil {
		return err
	}
	work := grant.Mount{Kind: grant.KindEmpty, Target: "work", Mode: grant.CopyOnWrite, Size: grant.MinSize, Workspace: ref}
	req, err := n.writer.Grant(ctx, client.PodRef{Namespace: namespace, Name: name}, work)
	if err != nil {
		return err
	}
	st, err := n.writer.Wait(ctx, req)
	if err != nil {
		return err
	}
	workspace, _, _ := strings.Cut(ref, "@")
	if s.addStatus("the Pod "+name+" mounts the workspace "+workspace, st) {
		use(box)
	}
	return n.deletePod(ctx, box)
}
