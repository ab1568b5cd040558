package supervisor

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// reapOrphans reaps the processes that are reparented to this one as PID 1. They become children of
// the main thread, which starts no processes itself.
func reapOrphans(ctx context.Context) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGCHLD)
	defer signal.Stop(signals)
	for {
		select {
		case <-ctx.Done():
			return
		case <-signals:
		}
		orphans, _ := os.ReadFile(fmt.Sprintf("/proc/self/task/%d/children", os.Getpid()))
		for _, field := range strings.Fields(string(orphans)) {
			if pid, err := strconv.Atoi(field); err == nil {
				_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil) // it may still be running
			}
		}
	}
}
