package nfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

func storeIn(dir string) generations.Store {
	return generations.Store{Files: generations.Dir{OpenRoot: func() (*os.Root, error) { return os.OpenRoot(dir) }}}
}

// racedThroughNFS uses two mounts with their own connections and caches, which they trust for as long as NFS allows.
func racedThroughNFS(t *testing.T) {
	must(t, os.Mkdir("/srv/raced", 0o755))
	var clients []generations.Store
	for _, version := range []string{"4.2", "4.0"} {
		dir := t.TempDir()
		must(t, onNode(func() error {
			return unix.Mount(address+":/raced", dir, "nfs4", 0, "vers="+version+",hard,nosharecache,nocto,actimeo=3600,addr="+address)
		}))
		t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
		clients = append(clients, storeIn(dir))
	}
	first, _ := clients[0].Head()
	for round := range int64(20) {
		var racing sync.WaitGroup
		errs := make([]error, len(clients))
		var heads []generations.Record
		for i, client := range clients {
			head, err := client.Head()
			if err != nil || head.Number != round {
				t.Fatalf("in round %d, client %d sees %+v, %v", round, i, head, err)
			}
			head.Writer.ID = fmt.Sprint("client", i)
			heads = append(heads, head)
		}
		for i, client := range clients {
			racing.Go(func() { _, errs[i] = client.Commit(heads[i]) })
		}
		racing.Wait()
		head, err := storeIn("/srv/raced").Head()
		must(t, err)
		for i, err := range errs {
			if won := head.Writer.ID == heads[i].Writer.ID; won && err != nil || !won && !errors.Is(err, generations.ErrConflict) {
				t.Fatalf("in round %d, %s has won, and the results are %v", round, head.Writer.ID, errs)
			}
		}
	}
	if _, err := clients[1].Commit(first); !errors.Is(err, generations.ErrConflict) {
		t.Errorf("committing a name that was pruned: %v", err)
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
	dir := filepath.Join(onServer, storedir.Root, storedir.Dir("sandboxes", "w1"))
	must(t, os.MkdirAll(dir, 0o700))
	a, b, m := first.RunningPod("a"), second.RunningPod("b"), scratch("w")
	m.Workspace = "ada@w1"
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
	recovered := storeIn(dir)
	recovered.Recovered = lost.ID
	head, err := storeIn(dir).Head()
	other, otherErr := recovered.Head()
	if must(t, errors.Join(err, otherErr)); head.Writer.Pod != "a" || !head.IsOpen() || len(other.Chain) != 1 {
		t.Errorf("the head is %+v, and the recovered one %+v", head, other)
	}
	suspend(a)
}
