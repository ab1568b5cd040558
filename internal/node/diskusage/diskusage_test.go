package diskusage

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

const mib = 1 << 20

func TestMain(m *testing.M) {
	simnode.Main()
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// mountTmpfs mounts a tmpfs, on which directories and short symbolic links occupy no blocks.
func mountTmpfs(t *testing.T, dir string) string {
	t.Helper()
	must(t, os.MkdirAll(dir, 0o755))
	must(t, unix.Mount("claim", dir, "tmpfs", 0, "mode=0755"))
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

func write(t *testing.T, path string, size int) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, make([]byte, size), 0o644))
}

func run(s *Scan) (map[string]nodeview.FolderUsage, error) {
	var mu sync.Mutex
	found := map[string]nodeview.FolderUsage{}
	return found, s.Run(func(f nodeview.FolderUsage) {
		mu.Lock()
		defer mu.Unlock()
		found[f.Source] = f
	})
}

func TestOnlyAFoldersOwnBlocksCount(t *testing.T) {
	claim := mountTmpfs(t, t.TempDir())
	t.Chdir(claim)
	write(t, "datasets/large", 4*mib)
	write(t, "users/file", mib)
	write(t, "users/plain/a/b", mib)
	write(t, "users/links/1", mib)
	must(t, errors.Join(os.Link("users/links/1", "users/links/2"), os.Link("users/links/1", "users/links/3")))
	write(t, "users/special/sparse", 0)
	must(t, errors.Join(os.Truncate("users/special/sparse", 1<<40), unix.Mkfifo("users/special/fifo", 0o644),
		os.Symlink("../../datasets", "users/special/out"), os.Symlink(".", "users/special/loop"), os.Symlink("../datasets", "users/link")))
	write(t, "users/\x1b[2J\n/\xff", mib)
	write(t, mountTmpfs(t, claim+"/users/dataset")+"/own", mib)
	write(t, mountTmpfs(t, claim+"/users/dataset/.snapshot")+"/other", mib)

	scan := &Scan{Claim: claim, Parents: []string{"users"}}
	got, err := run(scan)
	must(t, err)
	want := map[string]nodeview.FolderUsage{}
	for _, f := range []nodeview.FolderUsage{
		{Source: "users/plain", Bytes: mib, Files: 2},
		{Source: "users/links", Bytes: mib, Files: 1},
		{Source: "users/special", Files: 4},
		{Source: "users/\x1b[2J\n", Bytes: mib, Files: 1},
		{Source: "users/dataset", Bytes: mib, Files: 2},
	} {
		want[f.Source] = f
	}
	if !maps.Equal(got, want) {
		t.Errorf("got  %#v\nwant %#v", got, want)
	}
	if p := scan.Progress(); p.Done != 7 || p.Total != 7 {
		t.Errorf("progress: %+v", p)
	}
}

func TestParentsMustBeDirectoriesOfTheClaim(t *testing.T) {
	claim := mountTmpfs(t, t.TempDir())
	must(t, errors.Join(os.Mkdir(claim+"/empty", 0o755), os.Symlink("/", claim+"/link")))
	for parent, want := range map[string]error{"empty": nil, "none": fs.ErrNotExist, "link": beneath.ErrEscapes, "..": beneath.ErrEscapes, "/": beneath.ErrEscapes} {
		if got, err := run(&Scan{Claim: claim, Parents: []string{parent}}); !errors.Is(err, want) || len(got) > 0 {
			t.Errorf("%s: %v, %v; want %v", parent, got, err, want)
		}
	}
	got, err := run(&Scan{Claim: claim, Parents: []string{"none", "."}, IgnoreMissing: true})
	if err != nil || !slices.Equal(slices.Collect(maps.Keys(got)), []string{"empty"}) {
		t.Errorf("%v, %v", got, err)
	}
}

func TestThousandsOfFoldersAndAVeryDeepOneAreMeasured(t *testing.T) {
	const folders = 9000
	claim := mountTmpfs(t, t.TempDir())
	for i := range folders {
		write(t, fmt.Sprintf("%s/users/%d/a/f", claim, i), 0)
	}
	must(t, os.MkdirAll(claim+"/users/deep"+strings.Repeat("/d", 2*maxDepth), 0o755))
	got, err := run(&Scan{Claim: claim, Parents: []string{"users", "."}})
	must(t, err)
	if len(got) != folders+2 || got["users/17"].Files != 2 || got["users"].Files != 3*folders+maxDepth {
		t.Errorf("%d results, %+v, %+v", len(got), got["users/17"], got["users"])
	}
	if deep := got["users/deep"]; deep.Unreadable != 1 || !strings.Contains(deep.Error, "nested") {
		t.Errorf("%+v", deep)
	}
}

func TestUnreadableDirectoriesAreReported(t *testing.T) {
	claim := mountTmpfs(t, t.TempDir())
	for _, file := range []string{"private/f", "mixed/f", "mixed/.ssh/key"} {
		write(t, claim+"/"+file, mib)
	}
	must(t, errors.Join(os.Chmod(claim+"/private", 0o700), os.Chmod(claim+"/mixed/.ssh", 0o700)))
	root, err := beneath.OpenRoot(claim)
	must(t, err)
	defer root.Close()
	for _, want := range []nodeview.FolderUsage{
		{Source: "private", Unreadable: 1, Error: "permission denied"},
		{Source: "mixed", Bytes: mib, Files: 2, Unreadable: 1, Error: "permission denied"},
	} {
		// Like root_squash. A Scan without slots stays on this thread.
		must(t, thread.RunAsUser(65534, 65534, func() error {
			if got, _ := new(Scan).measure(root, want.Source); got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
			return nil
		}))
	}
}

func TestEntriesThatChangeDuringTheScanAreNeitherFollowedNorErrors(t *testing.T) {
	claim := mountTmpfs(t, t.TempDir())
	write(t, claim+"/datasets/large", mib)
	home := claim + "/users/ada"
	must(t, errors.Join(os.MkdirAll(home+"/a", 0o755), os.Symlink("../../datasets", home+"/b")))
	stop := make(chan struct{})
	var tenant sync.WaitGroup
	defer tenant.Wait()
	defer close(stop)
	tenant.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
			}
			swap := unix.Renameat2(unix.AT_FDCWD, home+"/a", unix.AT_FDCWD, home+"/b", unix.RENAME_EXCHANGE)
			if err := errors.Join(swap, os.Mkdir(home+"/c", 0o755), os.Remove(home+"/c")); err != nil {
				t.Error(err)
				return
			}
		}
	})
	for range 2000 {
		got, err := run(&Scan{Claim: claim, Parents: []string{"users"}})
		if ada, found := got["users/ada"]; err != nil || !found || ada.Bytes != 0 || ada.Unreadable != 0 {
			t.Fatalf("%+v, %v", ada, err)
		}
	}
}
