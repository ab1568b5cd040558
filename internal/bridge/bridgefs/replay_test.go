package bridgefs_test

import (
	"encoding/gob"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/bridgefs"
	"github.com/datalayer/node-mounts/internal/bridge/bridgetest"
	"github.com/datalayer/node-mounts/internal/bridge/replayer"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// startWatched shares a folder that a script has prepared, and watches paths in the mount.
func startWatched(t *testing.T, watch option, script string, paths ...string) (*chain, *bridgetest.Watcher) {
	t.Helper()
	laptop := t.TempDir()
	sh(t, laptop, script)
	c := startIn(t, laptop, 2*time.Millisecond, watch, manyCachedFiles)
	sh(t, c.mount, "ls -R")
	return c, bridgetest.Watch(t, c.mount, paths...)
}

func TestTheLaptopsChangesRaiseEventsAndAreNotSentBack(t *testing.T) {
	withAndWithoutWatcher(t, func(t *testing.T, watch option) {
		c, w := startWatched(t, watch, "mkdir src old; echo 1 | tee src/edited src/saved removed old/f", ".", "src", "src/saved")
		moved, err := os.Open(filepath.Join(c.mount, "old"))
		must(t, err)
		defer moved.Close()
		const list = "find . -printf '%p %i %s %m %T@ %C@\n' | sort"
		want := sh(t, c.laptop, "echo 2 >>src/edited; echo 3 >tmp; mv tmp src/saved; echo 4 >added; rm removed; mv old new; ln -s added link; "+list)
		w.Await("modify src/edited", "delete-self src/saved", "create src/saved", "modify src/saved", "create added", "modify added",
			"delete removed", "delete old", "create new", "create link")
		wantOutput(t, c.mount, "ls; cat src/edited src/saved link new/f", "added link new src 1 2 3 4 1")
		if got := sh(t, c.laptop, list); got != want {
			t.Errorf("the laptop has\n%swant\n%s", got, want)
		}
		must(t, unix.Mkdirat(int(moved.Fd()), "still-usable", 0o755))
	})
}

func TestTheSandboxsOwnChangesAreNotReplayed(t *testing.T) {
	withAndWithoutWatcher(t, func(t *testing.T, watch option) {
		c, w := startWatched(t, watch, "touch edited removed renamed", ".")
		sh(t, c.mount, "echo 1 >>edited; rm removed; mv renamed new; mkdir dir; echo 2 >>added")
		others := w.Await("modify edited", "delete removed", "create dir", "create added", "modify added")
		for _, name := range []string{"first", "second"} { // the second ends the round of the first
			sh(t, c.laptop, "mkdir "+name)
			others = append(others, w.Await("create "+name)...)
		}
		if len(others) > 0 {
			t.Errorf("more events: %q", others)
		}
	})
}

func TestAnIdleWatcherGetsTheChangesDuringAndAfterAnOutage(t *testing.T) {
	withAndWithoutWatcher(t, func(t *testing.T, watch option) {
		c, w := startWatched(t, watch, "mkdir src; touch src/f", "src")
		c.far.Cut()
		sh(t, c.laptop, "echo 1 >src/f")
		c.far.Restore()
		w.Await("modify src/f")
		sh(t, c.laptop, "rm src/f")
		w.Await("delete src/f")
	})
}

// replayGate delays a call of the replayer.
type replayGate struct {
	isArmed     atomic.Bool // set it to hold the next call
	isHeld      atomic.Bool
	release     chan struct{} // close it to let the call proceed
	hasReturned atomic.Bool
}

// insert returns an option that puts the gate between the daemon and its replayer.
func (g *replayGate) insert(t *testing.T) option {
	return func(_ *chain, o *bridgefs.Options) {
		toReplayer := o.Replayer
		daemonEnd, toDaemon, err := replayer.SocketPair()
		must(t, err)
		o.Replayer = daemonEnd
		go forward(toDaemon, toReplayer, func() { g.hasReturned.Store(g.isHeld.Load()) })
		go func() {
			defer toReplayer.Close()
			defer toDaemon.Close()
			forward(toReplayer, toDaemon, func() {
				if g.isArmed.Load() {
					g.isHeld.Store(true)
					<-g.release
				}
			})
			_ = unix.Shutdown(int(toReplayer.Fd()), unix.SHUT_RDWR) // Close would not end the other goroutine's read
		}()
	}
}

// forward copies a stream until it ends, and calls beforeWrite for each piece.
func forward(to io.Writer, from io.Reader, beforeWrite func()) {
	buffer := make([]byte, 4096)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		beforeWrite()
		if _, err := to.Write(buffer[:n]); err != nil {
			return
		}
	}
}

// The kernel locks a directory during a replay, and not even SIGKILL ends another process's wait for that lock.
func TestAReplayDoesNotLockItsDirectoryThroughAnOutage(t *testing.T) {
	t.Parallel()
	gate := &replayGate{release: make(chan struct{})}
	c := start(t, 2*time.Millisecond, stallTimeout(time.Hour), manyCachedFiles, gate.insert(t))
	sh(t, c.mount, "ls")
	w := bridgetest.Watch(t, c.mount, ".")
	sh(t, c.laptop, "mkdir first")
	w.Await("create first") // the daemon now knows the replayer's thread
	gate.isArmed.Store(true)
	sh(t, c.laptop, "mkdir added")
	await.Until(t, "a replay has started", gate.isHeld.Load)
	c.far.Freeze()
	await.Expiry(1500 * time.Millisecond) // the mount no longer uses its cache
	close(gate.release)
	await.Until(t, "the replay has ended", gate.hasReturned.Load)
	c.far.Restore()
	w.Await("create added")
}

//soak:also filesystems
func TestALargeCheckoutIsReplayedWithoutARequestForEachFile(t *testing.T) {
	files := soak.Size(500, 10_000)
	c, w := startWatched(t, manyCachedFiles, fmt.Sprintf("seq %d | xargs touch", files), ".")
	var events []string
	for i := range files {
		events = append(events, fmt.Sprint("delete ", i+1), fmt.Sprint("create ", files+i+1))
	}
	before := c.folder.Activity().Requests
	sh(t, c.laptop, fmt.Sprintf("rm *; seq %d %d | xargs touch", files+1, 2*files))
	w.Await(events...)
	if requests := int(c.folder.Activity().Requests - before); requests > files/10 {
		t.Errorf("%d files took %d requests", files, requests)
	}
}

func TestAReplayerChangesNothingInAFilesystemThatDoesNotKnowIt(t *testing.T) {
	c, _ := startWatched(t, manyCachedFiles, "touch f")
	for _, dir := range []string{c.mount, c.laptop} {
		socket, err := replayer.Start(dir)
		must(t, err)
		must(t, gob.NewEncoder(socket).Encode(replayer.Call{Token: "another", Op: replayer.Unlink, Path: "f"}))
		_, err = socket.Read(make([]byte, 1))
		must(t, err)
		must(t, socket.Close())
		wantOutput(t, c.laptop, "ls", "f")
	}
}
