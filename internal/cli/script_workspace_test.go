package cli_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// retrying is how often the fake agent tries to open or save a workspace.
const retrying = 50 * time.Millisecond

// saves fail|work|change: the fake agents' saves of workspaces fail from now on, succeed, or also create a checkpoint.
func saves(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(os.WriteFile(ts.MkAbs("store.saves"), []byte(args[0]), 0o600))
}

// write WORKSPACE FILE=CONTENT...: these are the workspace's own files, which its next requested save stores.
func write(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(os.WriteFile(ts.MkAbs("store.unsaved."+args[0]), []byte(strings.Join(args[1:], " ")), 0o600))
}

// dropped WORKSPACE: its record counts a checkpoint that was dropped for space.
func (w *world) dropped(ts *testscript.TestScript, _ bool, args []string) {
	o, err := client.NewWorkspaces(w.api.CoreV1().RESTClient()).Get(context.Background(), namespaceOf(ts), args[0])
	ts.Check(err)
	series := records.Series{Storage: storage.Local(ts.MkAbs("store")), Dir: storedir.Dir(o.Namespace, o.Status.StoreID)}
	_, err = series.Update(context.Background(), func(r *records.Record) error {
		r.Dropped = records.Dropped{Count: 1, Time: time.Now(), Newest: 1}
		return nil
	})
	ts.Check(err)
}

// retained COUNT: waits until the namespace has so many RetainedData.
func (w *world) retained(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(wait.PollUntilContextTimeout(context.Background(), retrying, 2*time.Minute, true, func(ctx context.Context) (bool, error) {
		all, err := client.NewRetained(w.api.CoreV1().RESTClient()).List(ctx, namespaceOf(ts))
		return strconv.Itoa(len(all)) == args[0], err
	}))
}

func (a *fakeAgent) series(p plan.Pod, workspace string) records.Series {
	_, id, _ := strings.Cut(workspace, "@")
	return records.Series{Storage: storage.Local(a.store), Dir: storedir.Dir(p.Namespace, id)}
}

// openWorkspace reports whether the Pod has the entry's workspace, or gets it.
func (a *fakeAgent) openWorkspace(p plan.Pod, m grant.Mount) bool {
	if slices.ContainsFunc(a.copies[p.UID], func(c grant.Copy) bool { return c.Workspace == m.Workspace }) {
		return true
	}
	id := fmt.Sprintf("%016x", a.lastID+1)
	var loss grant.Loss
	_, err := a.series(p, m.Workspace).Update(context.Background(), func(r *records.Record) error {
		if !r.Open(records.Writer{ID: id, Node: a.node, Pod: p.Name, PodUID: p.UID}, m.Takeover) {
			return errors.New("another Pod has the workspace")
		}
		loss = r.Loss(m.MinRecord)
		if r.AwaitsResume() {
			r.MarkResumed() // otherwise the next Pod is told too
		}
		return nil
	})
	if err != nil {
		return false
	}
	a.lastID++
	a.copies[p.UID] = append(a.copies[p.UID], grant.Copy{ID: id, Target: m.Target, User: m.User, Base: m.Base().String(), Workspace: m.Workspace, Loss: loss})
	return true
}

func addCheckpoint(r *records.Record) error {
	r.Checkpoints = []records.Checkpoint{{Number: r.Number + 1, Root: pack.Sum(nil), SavedAt: time.Now()}}
	return nil
}

// saveOnRequest stores the files of the command write if the request is new. It returns the workspace's head.
func (a *fakeAgent) saveOnRequest(ctx context.Context, p plan.Pod, c grant.Copy, request grant.SaveRequest) (records.Record, error) {
	series := a.series(p, c.Workspace)
	if request.Number == 0 || a.lastRequests[c.ID].Completes(request) {
		return series.Head(ctx)
	}
	name, _, _ := strings.Cut(c.Workspace, "@")
	unsaved := a.store + ".unsaved." + name
	text, err := os.ReadFile(unsaved)
	if errors.Is(err, fs.ErrNotExist) {
		a.lastRequests[c.ID] = grant.SaveResult{Number: request.Number, UID: request.UID}
		return series.Head(ctx)
	}
	if err != nil {
		return records.Record{}, err
	}
	files := map[string]string{}
	for file := range strings.FieldsSeq(string(text)) {
		path, content, _ := strings.Cut(file, "=")
		files[path] = content
	}
	head, err := checkpointstest.Save(ctx, series, files)
	if err != nil {
		return head, err
	}
	a.lastRequests[c.ID] = grant.SaveResult{Number: request.Number, UID: request.UID}
	return head, os.Remove(unsaved)
}

// saveWorkspaces serves the requests for saves, and releases the unmounted workspaces. pending means that one is left.
func (a *fakeAgent) saveWorkspaces(ctx context.Context, p plan.Pod) (pending bool, err error) {
	var failure grant.Failure
	mode, _ := os.ReadFile(a.store + ".saves")
	if string(mode) == "fail" {
		failure = grant.Failure{Code: grant.CodeNoSpace, Message: "the claim is full"}
	}
	requests, reports := grant.DecodeSaveRequests(ptr.Deref(p.SaveRequests, "")), grant.WorkspaceReports{}
	for _, c := range a.copies[p.UID] {
		if c.Workspace != "" && c.Mounted {
			result := grant.SaveResult{Number: requests[c.ID].Number, UID: requests[c.ID].UID, Failure: failure}
			head, err := a.saveOnRequest(ctx, p, c, requests[c.ID])
			if err != nil {
				return false, err
			}
			if newest := head.Newest(); newest.Number > 0 {
				result.Checkpoint = grant.Checkpoint{Number: newest.Number, Digest: newest.Root.String()}
			}
			reports[c.ID] = grant.WorkspaceReport{Workspace: c.Workspace, Record: head.Number, Requested: result}
		}
	}
	a.copies[p.UID] = slices.DeleteFunc(a.copies[p.UID], func(c grant.Copy) bool {
		if c.Workspace == "" || c.Mounted {
			return false
		}
		if failure.Code != "" {
			reports[c.ID], pending = grant.WorkspaceReport{Workspace: c.Workspace, Failure: failure}, true
			return false
		}
		series := a.series(p, c.Workspace)
		if string(mode) == "change" {
			if _, err := series.Update(ctx, addCheckpoint); err != nil {
				return false
			}
		}
		return series.Release(ctx, c.ID) == nil
	})
	if text := reports.Encode(); !ptr.Equal(text, p.WorkspaceReports) {
		err = a.api.WriteWorkspaceReports(ctx, p, text)
	}
	return pending, err
}
