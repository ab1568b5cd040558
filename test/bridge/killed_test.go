package bridge

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/test/await"
)

// waitForClients waits until the relay has so many connections from the computer that shares a folder.
func waitForClients(t *testing.T, at addresses, folder string, clients int) {
	t.Helper()
	await.Until(t, fmt.Sprintf("%d clients of %s", clients, folder), func() bool {
		list, err := adminOf(at).List(t.Context())
		must(t, err)
		return slices.ContainsFunc(list.Bridges, func(b admin.State) bool { return b.Folder == folder && b.Clients == clients })
	})
}

func TestKilledSharesMakeRoomForNewOnesAndASleepingLaptopKeepsItsOwn(t *testing.T) {
	_, at := startRelay(t, "--max-bridges-per-person 2")
	folders, mount := t.TempDir(), t.TempDir()
	share := func(user, folder string) *program {
		issued, err := adminOf(at).IssueToken(t.Context(), user, admin.TokenRequest{})
		must(t, err)
		dir := filepath.Join(folders, folder)
		must(t, os.Mkdir(dir, 0o755))
		return run(t, "node-mounts share --writable --stall-timeout 10m "+dir, "NODE_MOUNTS_RELAY=http://"+at.Address, "NODE_MOUNTS_RELAY_TOKEN="+issued.Token)
	}
	shareAndKill := func(user, folder string) {
		p := share(user, folder)
		p.mountCommand()
		waitForClients(t, at, folder, 1)
		must(t, p.cmd.Process.Kill())
		waitForClients(t, at, folder, 0)
	}
	shareAndKill("bob", "bobs")

	sleeper := share("ada", "thesis")
	command := sleeper.mountCommand()
	run(t, command[:strings.LastIndex(command, " ")+1]+mount).until("connected")
	t.Cleanup(func() { _ = unix.Unmount(mount, unix.MNT_DETACH) })
	must(t, sleeper.cmd.Process.Signal(syscall.SIGSTOP))
	waitForClients(t, at, "thesis", 0)

	for _, folder := range []string{"first", "second", "third"} {
		shareAndKill("ada", folder)
	}
	share("ada", "running").mountCommand()
	share("ada", "refused").until("limit of 2 bridges per person")
	waitForClients(t, at, "bobs", 0)

	must(t, sleeper.cmd.Process.Signal(syscall.SIGCONT))
	must(t, os.WriteFile(filepath.Join(mount, "chapter"), []byte("one"), 0o644))
	if text, err := os.ReadFile(filepath.Join(folders, "thesis", "chapter")); err != nil || string(text) != "one" {
		t.Errorf("after its sleep, the laptop reads %q, %v", text, err)
	}
}
