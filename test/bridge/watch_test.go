package bridge

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/bridgetest"
	"github.com/datalayer/node-mounts/test/await"
)

func TestAPodGetsInotifyEventsAndRevocationLeavesNoProcess(t *testing.T) {
	w := newWorld(t)
	p, c := w.granted("a")
	reads(t, c, "one")
	watcher := bridgetest.Watch(t, fmt.Sprintf("/proc/%d/root%s", c.PID(), filepath.Dir(chapter)), ".")
	must(t, os.WriteFile(filepath.Join(w.dir, "chapter"), []byte("revised"), 0o644))
	watcher.Await("modify chapter")
	w.Restart()
	p.AwaitStatus(isReady)
	must(t, os.Rename(filepath.Join(w.dir, "chapter"), filepath.Join(w.dir, "appendix")))
	watcher.Await("delete chapter", "create appendix")

	p.Grant()
	p.AwaitStatus(isReady)
	await.Within(20*time.Second).NoError(t, "no process is left", func() error {
		must(t, w.Agent.Resync(t.Context()))
		_, children, err := w.Supervisor.List(t.Context())
		must(t, err)
		if len(children) != 0 {
			return fmt.Errorf("the supervisor still has %+v", children)
		}
		return nil
	})
}
