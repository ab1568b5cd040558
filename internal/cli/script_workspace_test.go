package cli_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/plan"
)

// retrying is how often the fake agent tries to open or save a workspace.
const retrying = 50 * time.Millisecond

// saves fail|work: the fake agents' saves of workspaces fail from now on, or succeed.
func saves(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(os.WriteFile(ts.MkAbs("store.saves"), []byte(args[0]), 0o600))
}

func (a *fakeAgent) generations(p plan.Pod, workspace string) generations.Store {
	_, uid, _ := strings.Cut(workspace, "@")
	return generations.Store{Files: generations.Dir{OpenRoot: func() (*os.Root, error) {
		return os.OpenRoot(filepath.Join(a.store, storedir.Dir(p.Namespace, uid)))
	}}}
}

// openWorkspace reports whether the Pod has the entry's workspace, or gets it.
func (a *fakeAgent) openWorkspace(p plan.Pod, m grant.Mount) bool {
	if slices.ContainsFunc(a.copies[p.UID], func(c grant.Copy) bool { return c.Workspace == m.Workspace }) {
		return true
	}
	store, id := a.generations(p, m.Workspace), fmt.Sprintf("%016x", a.lastID+1)
	head, err := store.Head()
	next, ok := head.OpenFor(generations.Writer{ID: id, Node: a.node, Pod: p.Name, PodUID: p.UID}, m.Takeover)
	if err != nil || !ok {
		return false
	}
	loss := next.Loss(m.MinRecord)
	if next, err = store.Commit(next); err != nil {
		return false
	}
	_, _ = store.MarkResumed(next) // otherwise the next Pod is told too
	a.lastID++
	a.copies[p.UID] = append(a.copies[p.UID], grant.Copy{ID: id, Target: m.Target, User: m.User, Base: m.Base().String(), Workspace: m.Workspace, Loss: loss})
	return true
}

// saveWorkspaces serves the requests for saves, and releases the unmounted workspaces. pending means that one is left.
func (a *fakeAgent) saveWorkspaces(ctx context.Context, p plan.Pod) (pending bool, err error) {
	var failure grant.Failure
	if mode, _ := os.ReadFile(a.store + ".saves"); string(mode) == "fail" {
		failure = grant.Failure{Code: grant.CodeNoSpace, Message: "the claim is full"}
	}
	requests, reports := grant.DecodeSaveRequests(ptr.Deref(p.SaveRequests, "")), grant.WorkspaceReports{}
	for _, c := range a.copies[p.UID] {
		if c.Workspace != "" && c.Mounted {
			reports[c.ID] = grant.WorkspaceReport{Workspace: c.Workspace, Requested: grant.SaveResult{Number: requests[c.ID].Number, Failure: failure}}
		}
	}
	a.copies[p.UID] = slices.DeleteFunc(a.copies[p.UID], func(c grant.Copy) bool {
		if c.Workspace == "" || c.Mounted {
			return false
		}
		store := a.generations(p, c.Workspace)
		head, err := store.Head()
		if failure.Code != "" {
			reports[c.ID], pending = grant.WorkspaceReport{Workspace: c.Workspace, Failure: failure}, true
		} else if err == nil && head.Writer.ID == c.ID {
			head.Released = true
			_, err = store.Commit(head)
		}
		return failure.Code == "" && err == nil
	})
	if text := reports.Encode(); !ptr.Equal(text, p.WorkspaceReports) {
		err = a.api.WriteWorkspaceReports(ctx, p, text)
	}
	return pending, err
}
