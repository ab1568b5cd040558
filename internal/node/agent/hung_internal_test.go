package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/plan"
)

func mounted(kind grant.Kind, source, target string, dev mnt.Dev) journal.Entry {
	return journal.Entry{
		Target: target, State: journal.Mounted, Identity: plan.Identity{Kind: kind, Source: source}, Record: &mnt.Record{Dev: dev},
	}
}

func TestAStandingMountIsChargedToWhatItHangsTogetherWith(t *testing.T) {
	one, two := mnt.Dev{Major: 0, Minor: 1}, mnt.Dev{Major: 0, Minor: 2}
	half := mounted(grant.KindFiles, "h/u1", "u1", one)
	half.Record = nil
	a := &Agent{}
	a.makeWays()
	for name, c := range map[string]struct {
		entry journal.Entry
		want  []string
	}{
		"a folder of the claim":                {mounted(grant.KindFiles, "h/u1", "u1", one), []string{"filesystem:0:1"}},
		"a folder of another one beneath it":   {mounted(grant.KindSharedFolder, "remote/u1", "u1", two), []string{"filesystem:0:2"}},
		"an export":                            {mounted(grant.KindNFS, "nas.example:/a", "a", one), []string{"server:nas.example"}},
		"another export of the same server":    {mounted(grant.KindNFS, "nas.example:/b", "b", two), []string{"server:nas.example"}},
		"a checkout":                           {mounted(grant.KindGit, "https://example.org/r", "r", one), []string{"filesystem:0:1"}},
		"a bucket, whose process is its own":   {mounted(grant.KindCloudStorage, "s3://b", "b", one), nil},
		"what an agent left that was killed":   {half, nil},
		"what no delivery of this agent makes": {mounted("else", "x", "x", one), []string{"filesystem:0:1"}},
	} {
		var got []string
		for _, k := range a.storageOf(c.entry) {
			got = append(got, k.Name)
			if !k.Shared {
				t.Errorf("%s: calls to %s do not wait for their turn", name, k.Name)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: charged to %v, want %v", name, got, c.want)
		}
	}
}

// mounts is a table in which every folder is a mount.
type mounts struct{ mnt.Table }

func (mounts) Stat(*beneath.Dir) (mnt.DirInfo, error) { return mnt.DirInfo{MountRoot: true}, nil }

// passOver is a pass over a Pod with mounts that answer as asks says.
func passOver(t *testing.T, targets []string, asks func(target string) error) *pass {
	t.Helper()
	dir := t.TempDir()
	for _, target := range targets {
		if err := os.MkdirAll(filepath.Join(dir, "uid", target), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	pods, err := beneath.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pods.Close)
	s := newState(journal.Pod{UID: "uid"})
	for i, target := range targets {
		s.j.Mounts = append(s.j.Mounts, mounted(grant.KindFiles, target, target, mnt.Dev{Minor: uint32(i)}))
	}
	a := &Agent{Config: Config{Budget: &deadline.Budget{}, Table: mounts{}, Claim: Claim{Timeout: time.Minute}}, pods: pods}
	a.ways = map[grant.Delivery]way{grant.DeliveryBind: {
		asks: func(root *beneath.Dir) error { return asks(filepath.Base(root.Path())) }, shares: itsFilesystem,
	}}
	return &pass{Agent: a, podState: s}
}

func TestEveryMountOfAPodIsAskedAtOnce(t *testing.T) {
	var targets []string
	for i := range 100 {
		targets = append(targets, fmt.Sprint("m", i))
	}
	var arrived sync.WaitGroup
	arrived.Add(len(targets))
	passOver(t, targets, func(string) error {
		arrived.Done()
		arrived.Wait()
		return nil
	}).askStorage(t.Context())
}

func TestWhatCouldNotBeAskedStaysWhatItWasSaidToBe(t *testing.T) {
	answers := map[string]error{
		"answers": nil, "hangs": deadline.ErrHung, "fails": unix.EIO,
		"no turn": deadline.ErrQueueTimeout, "no turn, said to be dead": deadline.ErrQueueTimeout,
	}
	p := passOver(t, slices.Sorted(maps.Keys(answers)), func(target string) error { return answers[target] })
	p.dead["answers"], p.dead["no turn, said to be dead"] = "before", "before"
	p.askStorage(t.Context())
	if got := slices.Sorted(maps.Keys(p.dead)); !slices.Equal(got, []string{"fails", "hangs", "no turn, said to be dead"}) {
		t.Errorf("dead are %q", got)
	}
}

func TestASweepWhoseTimeIsUpLeavesWhatIsKnown(t *testing.T) {
	p := passOver(t, []string{"m1", "m2"}, func(string) error { return unix.EIO })
	p.dead["m1"] = "before"
	asking, cancel := context.WithCancel(t.Context())
	cancel()
	p.sweepPod(t.Context(), asking, p.podState, nil, -1, false) // outdated: nothing is adopted
	if !maps.Equal(p.dead, map[string]string{"m1": "before"}) {
		t.Errorf("dead are %q", p.dead)
	}
}

func TestAMountOnStorageThatHangsIsNotLookedAt(t *testing.T) {
	p := passOver(t, []string{"m1"}, nil)
	release := make(chan struct{})
	defer close(release)
	hangs := mountcheck.FilesystemKey(mnt.Dev{})
	for range hangs.Limit {
		_, err := deadline.Do(t.Context(), p.Budget, time.Nanosecond, func() (int, error) { <-release; return 0, nil }, nil, hangs)
		if !errors.Is(err, deadline.ErrHung) {
			t.Fatal(err)
		}
	}
	tree, err := p.pods.Open(p.j.UID)
	if err != nil {
		t.Fatal(err)
	}
	defer tree.Close()
	if _, err := p.ask(t.Context(), tree, p.j.Mounts[0], nil); !errors.Is(err, deadline.ErrHung) {
		t.Error(err)
	}
	if lost := p.Budget.Abandoned(); lost != hangs.Limit {
		t.Errorf("%d threads are lost", lost)
	}
}
