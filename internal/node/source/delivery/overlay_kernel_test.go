package delivery_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/workspacetest"
)

// onlyCopy is the directory of a node's only copy, as a pattern.
type onlyCopy string

func (c onlyCopy) path(name string) string {
	found, _ := filepath.Glob(string(c))
	return filepath.Join(found[0], name)
}

func (c onlyCopy) Create(_, name string) (func(), error) {
	f, err := os.Create(c.path("merged/" + name))
	return func() { f.Close() }, err
}

func (c onlyCopy) List(string) ([]string, error) { return workspacetest.ListNames(c.path("merged")) }

func TestTheRealDiskOfWorkspacesConforms(t *testing.T) {
	workspacetest.RunConformance(t, func(t *testing.T) workspacetest.Node {
		root := newBench(t).fs
		only := onlyCopy(filepath.Join(root, "copies", "*"))
		startAgent := func() workspace.Disk {
			copies, err := overlay.Open(overlay.Config{
				Settings: overlay.Settings{Root: root, Disk: &diskspace.Disk{Dir: root}},
				Table:    &mnt.Kernel{}, Threads: &deadline.Budget{}, Log: slog.New(slog.DiscardHandler), ReleaseLayers: func(string) {},
			})
			must(t, err)
			copies.Start(func(string, mnt.Dev) {})
			return workspace.NodeDisk(copies)
		}
		reboot := func() {
			must(t, unix.Unmount(only.path("merged"), 0))
			must(t, unix.Unmount(only.path("disk"), 0))
		}
		return workspacetest.Node{Tenant: only, StartAgent: startAgent, Reboot: reboot}
	})
}
