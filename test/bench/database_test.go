package bench

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	// agentMillicores is the chart's CPU request for an agent with copy-on-write mounts.
	agentMillicores = 250
	commitInterval  = 50 * time.Millisecond
	// rowBody is 1000 bytes that compress to about a sixth.
	rowBody = "hex(randomblob(150)) || printf('%.700c', 'x')"
)

// measureDatabase measures the saves of a SQLite database, and for how long they pause its writer.
func (w *storeWorld) measureDatabase(out *storeResult) {
	w.b.Helper()
	c := w.mountComparedWorkspace()
	rows := w.storeScale.rows
	database := filepath.Join(c.dir, "app.db")
	out.databaseBytes = w.createDatabase(database, rows)
	out.firstDatabase = c.storeThreeWays("SQLite, first save")
	w.run("", "sqlite3", database, fmt.Sprintf("UPDATE t SET body = %s WHERE id %% %d = 0", rowBody, rows/10))
	out.rows = c.storeThreeWays("ten changed rows")

	for range w.storeScale.rounds {
		out.quietPause = append(out.quietPause, w.longestCommit(database, rows, func() { w.save(c.pod) }))
	}
	besideNeighbour(w.b, w.agent.cmd.Process.Pid, func() {
		for range w.storeScale.rounds {
			longest := w.longestCommit(database, rows, func() { out.busySave = append(out.busySave, w.save(c.pod)) })
			out.busyPause = append(out.busyPause, longest)
		}
	})
	must(w.b, c.pod.clear())
}

// createDatabase returns the size of the file.
func (w *copiesWorld) createDatabase(database string, rows int) int64 {
	w.b.Helper()
	w.run("", "sqlite3", database, fmt.Sprintf(`CREATE TABLE t(id INTEGER PRIMARY KEY, body TEXT);
		WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n WHERE i < %d) INSERT INTO t SELECT i, %s FROM n`, rows, rowBody))
	return w.fileSizes(database)[database]
}

// busyResult describes the automatic saves of a large workspace whose database is being written.
type busyResult struct {
	files              int
	databaseBytes      int64
	intervals          samples // from one checkpoint to the next
	longestCommit, cpu time.Duration
}

// measureBusyWorkspace uses the default interval, which grows if a save is slow.
func (w *copiesWorld) measureBusyWorkspace() (out busyResult) {
	w.b.Helper()
	const trees, rows, saves = 30, 100_000, 3
	m, _ := w.newWorkspace(emptyCopy())
	m.Size = 4 << 30
	p, store := w.pods[0], recordstest.Dir{Volume: w.node.SharedVolume, Namespace: namespace, Ref: m.Workspace}
	w.mount(p, m)
	for i := range trees {
		w.untar(filepath.Join(w.mountPath(p), fmt.Sprint(i)))
	}
	database := filepath.Join(w.mountPath(p), "app.db")
	out.files, out.databaseBytes = trees*w.scale.large.files, w.createDatabase(database, rows)
	w.save(p)            // a revocation would not wait for so long a save
	must(w.b, p.clear()) // the automatic saves of the installation have lengthened the interval
	w.mount(p, m)
	savedAt := func() time.Time {
		head, err := store.Series().Head(w.b.Context())
		must(w.b, err)
		return head.Newest().SavedAt
	}
	out.cpu = -w.agent.cpu()
	out.longestCommit = w.longestCommit(database, rows, func() {
		for save := range saves {
			previous := savedAt()
			await.Within(10*time.Minute).Every(time.Second).Until(w.b, "an automatic save", func() bool { return !savedAt().Equal(previous) })
			if save > 0 {
				out.intervals = append(out.intervals, savedAt().Sub(previous))
			}
		}
	})
	out.cpu += w.agent.cpu()
	must(w.b, p.clear())
	return out
}

// longestCommit keeps changing rows of the database, from before during is called until it returns.
func (w *copiesWorld) longestCommit(database string, rows int, during func()) (longest time.Duration) {
	w.b.Helper()
	cmd := exec.Command("sqlite3", "-bail", database)
	statements, err := cmd.StdinPipe()
	must(w.b, err)
	stdout, err := cmd.StdoutPipe()
	must(w.b, err)
	must(w.b, cmd.Start())
	results := bufio.NewReader(stdout)
	commit := func() error {
		began := time.Now()
		fmt.Fprintf(statements, "UPDATE t SET body = %s WHERE id = %d; SELECT 1;\n", rowBody, 1+rand.IntN(rows))
		_, err := results.ReadString('\n')
		longest = max(longest, time.Since(began))
		return err
	}
	must(w.b, commit())
	ctx, stop := context.WithCancel(w.b.Context())
	defer stop()
	done := make(chan error, 1)
	go func() { done <- commitUntilCanceled(ctx, commit, statements) }()
	during()
	stop()
	must(w.b, <-done)
	must(w.b, cmd.Wait())
	return longest
}

func commitUntilCanceled(ctx context.Context, commit func() error, statements io.Closer) error {
	defer statements.Close()
	for ctx.Err() == nil {
		if err := commit(); err != nil {
			return fmt.Errorf("committing a row: %w", err)
		}
		await.SimulatedLatency(commitInterval)
	}
	return nil
}

// besideNeighbour calls during while the agent has only the share of its request. A neighbour has requested the rest of
// the node, and computes on every core.
func besideNeighbour(b *testing.B, agentPID int, during func()) {
	b.Helper()
	agent := newCPUGroup(b, "agent", agentMillicores)
	defer agent.remove()
	agent.add(agentPID)
	neighbour := newCPUGroup(b, "neighbour", 1000*runtime.NumCPU()-agentMillicores)
	defer neighbour.remove()
	for range runtime.NumCPU() {
		cmd := exec.Command("sh", "-c", "while :; do :; done")
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		must(b, cmd.Start())
		defer func() {
			_ = cmd.Process.Kill() // it cannot have ended by itself
			_ = cmd.Wait()         // it reports the signal
		}()
		neighbour.add(cmd.Process.Pid)
	}
	during()
}

// cpuGroup is a cgroup with the weight that kubelet gives to a Pod with a CPU request.
type cpuGroup struct {
	b   *testing.B
	dir string
}

func newCPUGroup(b *testing.B, name string, millicores int) cpuGroup {
	b.Helper()
	shares := millicores * 1024 / 1000
	hierarchy, file, weight := "/sys/fs/cgroup/cpu", "cpu.shares", shares
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		hierarchy, file, weight = "/sys/fs/cgroup", "cpu.weight", 1+(shares-2)*9999/262142
	}
	dir, err := os.MkdirTemp(hierarchy, "node-mounts-bench-"+name)
	must(b, err)
	if err := os.WriteFile(filepath.Join(dir, file), []byte(strconv.Itoa(weight)), 0); err != nil {
		must(b, errors.Join(err, os.Remove(dir)))
	}
	return cpuGroup{b: b, dir: dir}
}

func (g cpuGroup) add(pid int) {
	g.b.Helper()
	must(g.b, os.WriteFile(filepath.Join(g.dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0))
}

// remove moves the group's processes to the root of the hierarchy, and removes it.
func (g cpuGroup) remove() {
	g.b.Helper()
	await.NoError(g.b, "removing the cgroup", func() error {
		pids, err := os.ReadFile(filepath.Join(g.dir, "cgroup.procs"))
		if err != nil {
			return err
		}
		for pid := range bytes.Lines(pids) {
			_ = os.WriteFile(filepath.Join(g.dir, "../cgroup.procs"), pid, 0) // it may have exited
		}
		return os.Remove(g.dir)
	})
}
