package nfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

const workspaceRef = "ada@w1"

func seriesIn(dir string) records.Series {
	return records.Series{Storage: storage.Local(dir), Dir: "w1"}
}

// inStore returns the directory of the snapshot or workspace "NAME@ID", as the server has it.
func inStore(onServer, ref string) recordstest.Dir {
	return recordstest.Dir{Volume: onServer, Namespace: "sandboxes", Ref: ref}
}

// racedThroughNFS uses two mounts with their own connections and caches, which they trust for as long as NFS allows.
func racedThroughNFS(t *testing.T) {
	must(t, os.Mkdir("/srv/raced", 0o755))
	var clients []records.Series
	for _, version := range []string{"4.2", "4.0"} {
		dir := t.TempDir()
		must(t, onNode(func() error {
			return unix.Mount(address+":/raced", dir, "nfs4", 0, "vers="+version+",hard,nosharecache,nocto,actimeo=3600,addr="+address)
		}))
		t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
		clients = append(clients, seriesIn(dir))
	}
	for _, client := range clients { // they now cache that the directory is missing
		if _, err := client.Head(t.Context()); !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("reading a directory without a record: %v", err)
		}
	}
	first, err := seriesIn("/srv/raced").Commit(t.Context(), records.Record{})
	must(t, err)
	for round := range int64(20) {
		var racing sync.WaitGroup
		errs := make([]error, len(clients))
		var heads []records.Record
		for i, client := range clients {
			head, err := client.Head(t.Context())
			if err != nil || head.Number != round+1 {
				t.Fatalf("in round %d, client %d sees %+v, %v", round, i, head, err)
			}
			head.Writer.ID = fmt.Sprint("client", i)
			heads = append(heads, head)
		}
		for i, client := range clients {
			racing.Go(func() { _, errs[i] = client.Commit(t.Context(), heads[i]) })
		}
		racing.Wait()
		head, err := seriesIn("/srv/raced").Head(t.Context())
		must(t, err)
		for i, err := range errs {
			if won := head.Writer.ID == heads[i].Writer.ID; won && err != nil || !won && !errors.Is(err, records.ErrConflict) {
				t.Fatalf("in round %d, %s has won, and the results are %v", round, head.Writer.ID, errs)
			}
		}
	}
	if _, err := clients[1].Commit(t.Context(), first); !errors.Is(err, records.ErrConflict) {
		t.Errorf("committing a name that was deleted: %v", err)
	}
}

// suspend revokes the Pod's mounts, and waits for the final save.
func suspend(p *agenttest.Pod) {
	p.N.T.Helper()
	p.Grant()
	p.AwaitStatus(func(st *grant.Status) bool { return st.Copies == nil })
}

func movedThroughNFS(t *testing.T) {
	first, onServer := nodeWithClaim(t, "/")
	second, _ := nodeWithClaim(t, "/")
	dir := inStore(onServer, workspaceRef)
	must(t, dir.Create(t.Context(), records.KindWorkspace))
	a, b, m := first.RunningPod("a"), second.RunningPod("b"), scratch("w")
	m.Workspace = workspaceRef
	mustMount(a, m)
	m.Size *= 2
	mustMount(a, m)
	large := strings.Repeat("x", grant.MinSize)
	must(t, os.WriteFile(a.VolumePath()+"/w/large", []byte(large), 0o644))
	if err := os.WriteFile(a.VolumePath()+"/w/more", []byte(large), 0o644); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("filling the workspace: %v", err)
	}
	suspend(a)
	mustMount(b, m)
	if info, err := os.Stat(b.VolumePath() + "/w/large"); err != nil || info.Size() != grant.MinSize {
		t.Fatalf("the restored file: %v", err)
	}

	must(t, os.Remove(b.VolumePath()+"/w/more"))
	lost, _ := b.Status().MountedCopy("w")
	m.Takeover = lost.ID
	mustMount(a, m)
	suspend(b)
	head, err := dir.Series().Head(t.Context())
	other, otherErr := dir.Series().Recovered(lost.ID).Head(t.Context())
	if must(t, errors.Join(err, otherErr)); head.Writer.Pod != "a" || !head.IsOpen() || len(other.Checkpoints) != 1 {
		t.Errorf("the head is %+v, and the recovered one %+v", head, other)
	}
	suspend(a)
}
