package bridgefs_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

// withAndWithoutWatcher runs a test for both ways in which a laptop finds its changes.
func withAndWithoutWatcher(t *testing.T, test func(*testing.T, option)) {
	for name, watch := range map[string]option{"with a watcher": manyCachedFiles, "without": polling} {
		t.Run(name, func(t *testing.T) { t.Parallel(); test(t, watch) })
	}
}

func TestACacheDirectoryCanBeRenamedToASandboxOnlyNameAsCargoDoes(t *testing.T) {
	c, _ := startSandboxOnly(t, 1<<30, "")
	at := func(name string) string { return filepath.Join(c.mount, name) }
	sh(t, c.mount, "mkdir new full; echo tag | tee new/CACHEDIR.TAG full/CACHEDIR.TAG full/result")
	wantErrno(t, "renaming other files in", unix.Rename(at("full"), at(".venv")), unix.EXDEV)
	must(t, unix.Rename(at("new"), at(".venv")))
	must(t, unix.Mkdir(at(".venv/debug"), 0o755))
	wantOutput(t, c.mount, "ls -A; cd .venv; ls; cat CACHEDIR.TAG", ".venv full CACHEDIR.TAG debug tag")
	wantOutput(t, c.laptop, "ls -A; ls full", "full CACHEDIR.TAG result")
}

func TestAReaderSeesNoErrorDuringAtomicSaves(t *testing.T) {
	withAndWithoutWatcher(t, func(t *testing.T, watch option) {
		laptop := t.TempDir()
		sh(t, laptop, "printf text >f")
		c := startIn(t, laptop, 20*time.Millisecond, watch, manyCachedFiles)
		ctx, stop := context.WithCancel(t.Context())
		var readers sync.WaitGroup
		defer readers.Wait()
		defer stop()
		for range 2 {
			readers.Go(func() {
				for ctx.Err() == nil {
					if got, err := os.ReadFile(filepath.Join(c.mount, "f")); err != nil || string(got) != "text" {
						t.Errorf("read %q, %v", got, err)
					}
				}
			})
		}
		path := filepath.Join(laptop, "f")
		for i := range 40 {
			must(t, errors.Join(os.WriteFile(path+saving, []byte("text"), 0o644), os.Link(path, path+"~"), os.Rename(path+saving, path)))
			await.SimulatedLatency(time.Duration(i%3) * 5 * time.Millisecond)
			must(t, os.Remove(path+"~"))
			await.SimulatedLatency(time.Millisecond << (i % 9)) // both faster and slower than a round trip
		}
	})
}

func TestARepeatedGrepDownloadsNoContent(t *testing.T) {
	withAndWithoutWatcher(t, func(t *testing.T, watch option) {
		laptop := t.TempDir()
		sh(t, laptop, "truncate -s 50K $(seq 40); truncate -s 200K a b c; truncate -s 1M d")
		await.Expiry(racyPeriod)
		c := startIn(t, laptop, 0, watch, manyCachedFiles)
		sh(t, c.mount, "! grep -r needle")
		first := c.far.Bytes()
		sh(t, c.mount, "! grep -r needle")
		if second := c.far.Bytes() - first; second > first/20 {
			t.Errorf("the first search transferred %d bytes, and the second %d", first, second)
		}
	})
}
