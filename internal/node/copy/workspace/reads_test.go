package workspace_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// callsDuring lets time pass, and returns the node's calls on the store.
func (n *node) callsDuring(d time.Duration) int {
	return n.countSteps(storeStep, func() {
		for range d / retryDelay {
			n.advance(retryDelay)
		}
	})
}

func TestIdleWriterListsItsDirectoryOnceAMinute(t *testing.T) {
	for _, interval := range []time.Duration{5 * time.Second, saveInterval} {
		inWorld(t, &sync.Map{}, func(w *world) {
			p := w.newNode().newPod("pod")
			p.request.SaveInterval = interval
			p.mustMount()
			w.must(p.save())
			var got []string
			for range time.Hour / retryDelay {
				got = append(got, w.roundTripsOf(func() { w.advance(retryDelay) })...)
			}
			if !slices.Equal(got, slices.Repeat([]string{"list"}, 60)) {
				w.Errorf("with a save due every %v, an hour takes the %d requests %q", interval, len(got), got)
			}
		})
	}
}

func TestCachesAreDeletedWithinAnHourOnlyIfTheirDataWasRemoved(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*pod)
		images int
	}{
		"the store is down":     {func(p *pod) { p.failStore() }, 1},
		"the data is retained":  {func(p *pod) { p.must(p.inStore(workspaceRef).Retain(p.Context())) }, 1},
		"the data is purged":    {(*pod).purge, 0},
		"the tombstone is gone": {func(p *pod) { p.hideStore() }, 0},
		"the history is dropped": {func(p *pod) {
			head, err := p.inStore(workspaceRef).RequestDrop(p.Context())
			p.must(err)
			_, err = checkpoints.DropHistory(p.Context(), p.series(), head.Drop.Request)
			p.must(err)
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, &sync.Map{}, func(w *world) {
				p := w.openWith("work", "secret")
				w.must(p.save())
				w.must(p.node.disk.Delete(p.copyID, "secret"))
				p.revoke()
				w.advance(time.Hour)
				c.change(p)
				if w.advance(time.Hour); len(p.agent.disk.KeptImages()) != c.images || p.hasCached("secret") != (c.images > 0) {
					w.Errorf("the kept images are %+v, and the cached packs those of %v", p.agent.disk.KeptImages(), p.agent.packs.Directories())
				}
			})
		})
	}
}

func TestInquiriesGetAReplyInTenSecondsAfterTheStartAndLaterInAMinute(t *testing.T) {
	inWorld(t, &sync.Map{}, func(w *world) {
		n := w.newNode()
		go n.agent.ReplyToInquiries(n.agent.lifetime, "agent", func(inquiry.Inquiry) bool { return false })
		synctest.Wait()
		for _, delay := range []time.Duration{10 * time.Second, time.Minute} {
			q := inquiry.Inquiry{Agent: "agent", Node: "node", Pod: "pod", Writer: delay.String()}
			_, err := inquiry.Ask(w.Context(), n.agent.Whole(), q)
			w.must(err)
			w.advance(delay)
			if state, err := inquiry.Ask(w.Context(), n.agent.Whole(), q); state != inquiry.Missing {
				w.Errorf("after %v, the inquiry is %q, %v", delay, state, err)
			}
			w.advance(time.Hour)
		}
		if calls := n.callsDuring(time.Hour); calls != 60 {
			w.Errorf("an idle hour takes %d calls", calls)
		}
	})
}

// Each case calls takeOver at some point, and ends when the writer must have noticed that.
func TestAnIdleWriterNoticesATakeover(t *testing.T) {
	for name, story := range map[string]func(old *pod, takeOver func()){
		"within a minute": func(old *pod, takeOver func()) {
			takeOver()
			old.advance(readInterval)
		},
		"while a process holds the mount of a Pod that is gone": func(old *pod, takeOver func()) {
			old.revokeWhileHeld()
			old.callsDuring(time.Hour)
			takeOver()
			old.advance(readInterval)
		},
		"when the store returns": func(old *pod, takeOver func()) {
			undo := old.failStore()
			takeOver()
			for range 2 * saveInterval / retryDelay {
				old.advance(retryDelay)
			}
			undo()
			old.advance(retryDelay)
		},
		"after a restart": func(old *pod, takeOver func()) {
			old.stop()
			takeOver()
			old.start(old)
		},
		"and recovers the changes that it has made since": func(old *pod, takeOver func()) {
			takeOver()
			old.mustWrite("unsaved")
			if old.callsDuring(saveInterval); !old.hasStored(old.copyID, "unsaved") {
				old.Error("the changes are not recovered")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, &sync.Map{}, func(w *world) {
				old := w.openWith("work")
				w.must(old.save())
				story(old, func() { w.takeOver(old) })
				old.wantState(workspace.Superseded)
				w.wantCode(old.status().Err, grant.CodeSuperseded, "taken over")
				if err := old.write("late"); !errors.Is(err, unix.EROFS) {
					w.Errorf("a write returns %v", err)
				}
			})
		})
	}
}

func TestASupersededCopyBecomesReadOnlyOnceItsLastFileIsClosed(t *testing.T) {
	inWorld(t, &sync.Map{}, func(w *world) {
		old := w.openWith()
		closeFile, err := old.disk.Create(old.copyID, "open")
		w.must(err)
		w.takeOver(old)
		old.advance(readInterval)
		old.callsDuring(time.Minute)
		closeFile()
		old.advance(retryDelay)
		if err := old.write("late"); !errors.Is(err, unix.EROFS) {
			w.Errorf("a write returns %v", err)
		}
	})
}

func TestGitBaseIsStoredAfterTheMountAndRetriedAfterAFailure(t *testing.T) {
	inWorld(t, &sync.Map{}, func(w *world) {
		var attempts atomic.Int64
		n := w.newNode()
		n.stop()
		n.saveBase = func(context.Context, overlay.Record, *records.Session) (int64, error) {
			if attempts.Add(1) == 1 {
				return 0, errors.New("the store is down")
			}
			w.changeHead(func(r *records.Record) { r.Git.Root = pack.Sum(nil) })
			return 0, nil
		}
		n.start(nil)
		p := n.newPod("pod")
		p.request.Base = grant.Base{Kind: grant.KindGit, Source: "https://example.com/app"}
		if p.mustMount(); p.status().Err == nil {
			w.Error("the failure is not reported")
		}
		if p.callsDuring(5 * time.Minute); attempts.Load() != 2 || p.status().Err != nil {
			w.Errorf("after %d attempts, the status is %+v", attempts.Load(), p.status())
		}
	})
}

// hasCached reports whether a cached pack contains the text. Chunks as small as those of these tests are not compressed.
func (n *node) hasCached(text string) bool {
	files, _ := filepath.Glob(n.dir + "/packs/*/*")
	return slices.ContainsFunc(files, func(name string) bool {
		content, _ := os.ReadFile(name)
		return bytes.Contains(content, []byte(text))
	})
}

func TestANewAgentChecksItsCachesAtOnce(t *testing.T) {
	inWorld(t, &sync.Map{}, func(w *world) {
		p := w.openWith("secret")
		p.revoke()
		p.stop()
		w.purge()
		p.start(nil)
		if w.advance(time.Second); len(p.agent.disk.KeptImages()) > 0 || p.hasCached("secret") {
			w.Error("the node still has the purged workspace")
		}
	})
}
