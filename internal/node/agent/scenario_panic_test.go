package agent_test

import (
	"bytes"
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// buggy is a mount table with a bug that one target brings out, in one of its calls.
type buggy struct {
	crashingTable
	call  string
	fixed *atomic.Bool
	hit   *atomic.Int32
}

func (b buggy) at(call, place string) {
	if call == b.call && !b.fixed.Load() && filepath.Base(place) == "bad" {
		b.hit.Add(1)
		panic("a bug at " + place)
	}
}

func (b buggy) Attach(m mnt.Detached, target *beneath.Dir) (mnt.Record, error) {
	b.at("bind", target.Path())
	return b.crashingTable.Attach(m, target)
}

func (b buggy) Unmount(dir *beneath.Dir, name string, lazy bool) error {
	b.at("unmount", name)
	return b.crashingTable.Unmount(dir, name, lazy)
}

func (b buggy) Stat(dir *beneath.Dir) (mnt.DirInfo, error) {
	b.at("look", dir.Path())
	return b.crashingTable.Stat(dir)
}

// lines is a log that tests read.
type lines struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lines) has(text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.b.String(), text)
}

// runFor makes passes over all Pods for some time, as the controller does, which catches
// what a pass panics with.
func (w *world) runFor(d time.Duration) {
	w.t.Helper()
	for end := w.clock.Now().Add(d); w.clock.Now().Before(end); w.clock.Step(time.Second) {
		for uid := range w.pods {
			_, _ = w.reconcile(uid) // what it could not do is seen in the status
		}
	}
}

func (w *world) statusOf(uid string) grant.Status {
	w.t.Helper()
	p, _ := w.api.Pod(uid)
	if p.Ready == nil {
		w.t.Fatalf("%s has no status", uid)
	}
	st, err := grant.DecodeStatus(*p.Ready)
	must(w.t, err)
	return st
}

func files(targets ...string) *string {
	var set []grant.Mount
	for _, target := range targets {
		set = append(set, grant.Mount{Kind: grant.KindHome, Source: "home/" + target, Target: target, Mode: grant.ReadWrite, AllowExec: true})
	}
	text, err := grant.Encode(set)
	if err != nil {
		panic(err) // a set that the test has written
	}
	return &text
}

// A bug in the code that serves one grant would end the process with all its
// goroutines, again and again: no other Pod on the node would be served.
func TestAPanicInOneGrantFailsOnlyThatGrant(t *testing.T) {
	for _, call := range []string{"bind", "unmount", "look"} {
		t.Run(call, func(t *testing.T) {
			w := newWorld(t)
			w.stopAgent()
			var fixed atomic.Bool
			var hit atomic.Int32
			var log lines
			ctx, cancel := context.WithCancel(t.Context())
			w.stop, w.metrics = cancel, telemetry.NewRecorder("story", "story")
			table := buggy{crashingTable{Table: w.table, death: w.death, moved: w.moved}, call, &fixed, &hit}
			a, err := agent.New(ctx, w.agentConfig(table, slog.New(slog.NewTextHandler(&log, nil))))
			must(t, err)
			w.agent = a
			_, err = a.Start(ctx)
			must(t, err)
			for _, uid := range []string{"u1", "u2"} {
				w.newPod(uid, uid)
				w.makeVolume(uid)
				w.start(uid, "c1", 0, false)
			}
			w.annotate("u1", files("bad", "good"))
			w.annotate("u2", files("ada"))
			w.runFor(3 * time.Second)
			if st := w.statusOf("u1"); call == "bind" && (st.Failed["bad"] != grant.CodeMountFailed || !strings.Contains(st.Messages["bad"], "internal error in the agent")) {
				t.Errorf("the grant itself: %+v", st)
			}
			w.resync()
			w.runFor(3 * time.Second)
			w.annotate("u1", files("good"))
			w.runFor(3 * time.Second)
			if st := w.statusOf("u2"); st.State != grant.StateReady {
				t.Errorf("the other Pod: %+v", st)
			}
			if st := w.statusOf("u1"); !slices.Contains(st.Mounted, "good") {
				t.Errorf("the other grant: %+v", st)
			}
			if hit.Load() == 0 || !log.has("scenario_panic_test.go") {
				t.Errorf("the bug came out %d times, and its stack is not in the log: the test shows nothing", hit.Load())
			}
			fixed.Store(true)
			w.runFor(time.Minute)
			if st := w.statusOf("u1"); st.State != grant.StateReady || !slices.Equal(st.Mounted, []string{"good"}) {
				t.Errorf("without the bug: %+v", st)
			}
		})
	}
}

var _ mnt.Table = buggy{}
