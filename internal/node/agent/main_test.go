package agent_test

import (
	"fmt"
	"os"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/confined"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/mnt/pivot"
	"github.com/datalayer/node-mounts/internal/node/supervisor/supervisortest"
)

func TestMain(m *testing.M) {
	if code, ours := confined.Main(os.Args); ours {
		os.Exit(code)
	}
	if code, ours := pivot.Main(os.Args); ours {
		os.Exit(code)
	}
	if code, ours := fsfreeze.Main(os.Args); ours {
		// Under the race detector, os.Exit sleeps for a second, during which the watchdog would keep its filesystem busy.
		syscall.Exit(code)
	}
	supervisortest.Main()
	if dir := os.Getenv(folderEnv); dir != "" {
		if err := runFolder(dir); err != nil {
			fmt.Fprintln(os.Stderr, "error:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	if len(os.Args) > 2 && os.Args[1] == tenantArg {
		if err := runTenant(os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, "a tenant:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	simnode.Main()
	if dir := os.Getenv(storageEnv); dir != "" {
		if err := runServer(dir, os.Getenv(storageRulesEnv)); err != nil {
			fmt.Fprintln(os.Stderr, "the server of a storage:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}
