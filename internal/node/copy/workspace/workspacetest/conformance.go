package workspacetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// Tenant uses the mount of a copy, as a Pod does.
type Tenant interface {
	// Create creates a file, and keeps it open for writing.
	Create(copyID, name string) (closeFile func(), err error)
	// List returns the sorted names in the root of the mount.
	List(copyID string) ([]string, error)
}

// Node is an implementation under test, with an empty disk.
type Node struct {
	Tenant
	// StartAgent returns the disk as a new agent sees it.
	StartAgent func() workspace.Disk
	// Reboot ends all mounts. StartAgent follows.
	Reboot func()
}

// Request returns a request for the workspace "NAME@ID" with an empty base, at the target "work" of a Pod.
func Request(pod, ref string) overlay.Request {
	base := grant.Base{Kind: grant.KindEmpty}
	return overlay.Request{
		Pod: plan.Ref{Namespace: "sandboxes", Name: pod, UID: pod}, Key: plan.CopyKey{Target: "work", Base: base, Workspace: ref},
		Base: base, Size: grant.MinSize, Owner: grant.Owner{UID: os.Getuid(), GID: os.Getgid()},
	}
}

// RunConformance tests what package workspace relies on in a Disk.
func RunConformance(t *testing.T, newNode func(*testing.T) Node) {
	for name, test := range map[string]func(*conformance){
		"the record and the markers outlive the agent":                   (*conformance).factsOutliveTheAgent,
		"a read-only copy accepts no write until it is remounted":        (*conformance).readOnlyUntilRemounted,
		"after a reboot a copy can be saved, and remounted":              (*conformance).survivesAReboot,
		"a kept image outlasts the agent, and returns only once":         (*conformance).keptImageReturns,
		"a rewind changes the content, and keeps the copy":               (*conformance).rewindKeepsTheCopy,
		"the lock excludes a second user, who can cancel":                (*conformance).lockExcludes,
		"a removed copy has no record, no markers, and no later content": (*conformance).removalLeavesNothing,
	} {
		t.Run(name, func(t *testing.T) {
			c := &conformance{T: t, node: newNode(t), request: Request("pod", "ada@w1")}
			c.disk = c.node.StartAgent()
			if c.open() != "" {
				t.Fatal("a new copy has content")
			}
			test(c)
			c.must(c.copy.Remove(t.Context()))
		})
	}
}

// conformance is one test. It starts with a locked, mounted copy that has the file "restored".
type conformance struct {
	*testing.T
	node    Node
	request overlay.Request
	disk    workspace.Disk
	copy    workspace.Copy
}

func (c *conformance) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// oneFile is the content of a restore: an empty file with this name.
type oneFile string

func (name oneFile) Write(_ context.Context, to upperdir.Stack, _ string) error {
	return os.WriteFile(fmt.Sprintf("/proc/self/fd/%d/%s", to.Upper.Fd(), name), nil, 0o600)
}

// open creates and mounts a new copy, and returns the version of the kept image that it got, or "".
func (c *conformance) open() string {
	c.Helper()
	var err error
	c.copy, err = c.disk.Acquire(c.Context(), c.request)
	c.must(err)
	if c.copy.Record().Exists() {
		c.Fatal("the copy exists already")
	}
	rec := c.request.NewRecord()
	draft, err := c.copy.Prepare(c.Context(), c.request, rec)
	c.must(err)
	defer draft.Close()
	if c.copy.Record() != rec || c.copy.IsMounted() {
		c.Fatalf("the draft is mounted, or has the record %+v", c.copy.Record())
	}
	if draft.Version() == "" {
		c.must(draft.Replace(c.Context(), oneFile("restored").Write))
	}
	c.must(draft.Mount(c.Context()))
	return draft.Version()
}

// abandonDraft prepares a new copy and removes it, as after a restore that has failed.
func (c *conformance) abandonDraft() {
	c.Helper()
	var err error
	c.copy, err = c.disk.Acquire(c.Context(), c.request)
	c.must(err)
	draft, err := c.copy.Prepare(c.Context(), c.request, c.request.NewRecord())
	c.must(err)
	draft.Close()
	c.remove()
}

// restart starts a new agent, and locks the copy that it finds.
func (c *conformance) restart() {
	c.Helper()
	rec := c.copy.Record()
	c.disk = c.node.StartAgent()
	found := c.disk.Workspaces()
	if len(found) != 1 || found[0].Record() != rec {
		c.Fatalf("the new agent finds %+v", found)
	}
	c.copy = found[0]
	c.must(c.copy.Lock(c.Context()))
}

func (c *conformance) remove() {
	c.Helper()
	c.must(c.copy.Remove(c.Context()))
	c.copy.Unlock()
}

func (c *conformance) write(name string) error {
	closeFile, err := c.node.Create(c.copy.Record().ID, name)
	if err != nil {
		return err
	}
	closeFile()
	return nil
}

func (c *conformance) wantFiles(want ...string) {
	c.Helper()
	got, err := c.node.List(c.copy.Record().ID)
	if err != nil || !slices.Equal(got, want) {
		c.Fatalf("the copy has %v, %v; want %v", got, err, want)
	}
}

func (c *conformance) wantMarkers(want ...string) {
	c.Helper()
	var got []string
	if c.copy.IsGranted() {
		got = append(got, "granted")
	}
	if c.copy.IsUnsaved() {
		got = append(got, "unsaved")
	}
	if c.copy.IsRewinding() {
		got = append(got, "rewinding")
	}
	if !slices.Equal(got, want) {
		c.Fatalf("the markers are %v, want %v", got, want)
	}
}

func (c *conformance) bind() {
	c.Helper()
	mount, err := c.copy.Bind(c.Context(), c.request)
	c.must(err)
	if mount.Detached != nil {
		mount.Close()
	}
	if mount.Copy != c.copy.Record().ID {
		c.Errorf("the mount is of the copy %q", mount.Copy)
	}
}

func (c *conformance) factsOutliveTheAgent() {
	c.wantMarkers()
	c.must(c.copy.MarkUnsaved())
	c.bind()
	c.restart()
	c.wantMarkers("granted", "unsaved")
	c.must(c.write("new"))
	for range 2 {
		c.must(c.copy.ClearGranted())
		c.must(c.copy.ClearUnsaved())
		c.restart()
		c.wantMarkers()
	}
}

func (c *conformance) readOnlyUntilRemounted() {
	closeFile, err := c.node.Create(c.copy.Record().ID, "open")
	c.must(err)
	if err := c.copy.MakeReadOnly(c.Context()); !errors.Is(err, overlay.ErrBusy) {
		c.Errorf("with an open file: %v", err)
	}
	closeFile()
	for range 2 {
		c.must(c.copy.MakeReadOnly(c.Context()))
	}
	if err := c.write("late"); !errors.Is(err, unix.EROFS) || !c.copy.IsMounted() {
		c.Errorf("writing to the read-only copy: %v", err)
	}
	c.must(c.copy.Remount(c.Context(), c.request))
	c.must(c.write("again"))
	c.wantFiles("again", "open", "restored")
}

func (c *conformance) survivesAReboot() {
	c.must(c.copy.MarkUnsaved())
	c.must(c.write("new"))
	c.node.Reboot()
	c.restart()
	if c.copy.IsMounted() || !c.copy.IsUnsaved() {
		c.Fatal("the copy is mounted, or has lost its marker")
	}
	c.must(c.copy.MakeReadOnly(c.Context()))
	opened, err := c.copy.OpenForSave(c.Context())
	c.must(err)
	names, err := ListNames(fmt.Sprint("/proc/self/fd/", opened.Stack().Upper.Fd()))
	opened.Close()
	if err != nil || !slices.Equal(names, []string{"new", "restored"}) {
		c.Errorf("a save would read %v, %v", names, err)
	}
	c.must(c.copy.Remount(c.Context(), c.request))
	c.must(c.write("again"))
	c.wantFiles("again", "new", "restored")
}

func (c *conformance) keptImageReturns() {
	release := func(version string) {
		c.must(c.copy.MakeReadOnly(c.Context()))
		c.copy.KeepImage(c.Context(), version)
		c.remove()
		if kept := c.disk.KeptImages(); len(kept) != 1 || kept[0].Version != version {
			c.Fatalf("the kept images are %+v", kept)
		}
	}
	c.must(c.write("new"))
	release("1")
	if c.open() != "1" || len(c.disk.KeptImages()) > 0 {
		c.Fatal("the image has not moved to the new copy")
	}
	c.wantFiles("new", "restored")
	release("2")
	c.disk = c.node.StartAgent()
	if c.open() != "2" || len(c.disk.KeptImages()) > 0 {
		c.Fatal("the image has not outlasted the agent")
	}
	c.wantFiles("new", "restored")
	release("3")
	c.request.Size *= 2
	c.abandonDraft()
	if len(c.disk.KeptImages()) != 1 {
		c.Fatal("an image of another size is gone before a restore has replaced it")
	}
	if c.open() != "" || len(c.disk.KeptImages()) > 0 {
		c.Fatal("an image of another size was used, or is still kept")
	}
	release("4")
	c.disk.EvictImage(c.disk.KeptImages()[0].ID)
	if c.open() != "" {
		c.Fatal("an evicted image was used")
	}
}

func (c *conformance) rewindKeepsTheCopy() {
	c.must(c.copy.MarkUnsaved())
	rewind := func(write func(context.Context, overlay.Content) error, name oneFile) {
		c.must(c.copy.MakeReadOnly(c.Context()))
		for range 2 {
			c.must(c.copy.MarkRewinding())
		}
		c.must(write(c.Context(), name.Write))
		c.restart()
		c.wantMarkers("rewinding")
		c.must(c.copy.MarkUnsaved())
		c.wantMarkers("unsaved")
		c.must(c.copy.Remount(c.Context(), c.request))
		c.must(c.write("new"))
	}
	rewind(c.copy.Redraft().Update, "updated")
	c.wantFiles("new", "restored", "updated")
	rewind(c.copy.Redraft().Replace, "replaced")
	c.wantFiles("new", "replaced")
	c.must(c.copy.MarkRewinding())
	c.must(c.copy.ClearUnsaved())
	c.wantMarkers()
}

func (c *conformance) lockExcludes() {
	ctx, cancel := context.WithCancel(c.Context())
	result := make(chan error)
	go func() {
		_, err := c.disk.Acquire(ctx, c.request)
		result <- err
	}()
	c.must(c.write("meanwhile"))
	cancel()
	if err := <-result; !errors.Is(err, context.Canceled) {
		c.Errorf("acquiring a locked copy: %v", err)
	}
}

func (c *conformance) removalLeavesNothing() {
	c.must(c.copy.MarkUnsaved())
	c.bind()
	c.must(c.write("new"))
	c.remove()
	if c.copy.Record().Exists() {
		c.Error("the copy has a record")
	}
	c.disk = c.node.StartAgent()
	if found := c.disk.Workspaces(); len(found) > 0 {
		c.Errorf("the next agent finds %+v", found)
	}
	c.open()
	c.wantMarkers()
	c.wantFiles("restored")
}
