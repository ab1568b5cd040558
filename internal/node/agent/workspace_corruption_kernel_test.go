package agent_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
)

// corrupt changes three bytes wherever an image has this text, and keeps its mtime, as a failing disk does.
func corrupt(t *testing.T, image, text string) {
	t.Helper()
	info, err := os.Stat(image)
	must(t, err)
	content, err := os.ReadFile(image)
	must(t, err)
	file, err := os.OpenFile(image, os.O_WRONLY, 0)
	must(t, err)
	_, err = file.Write(bytes.ReplaceAll(content, []byte(text), []byte("bad"+text[3:])))
	must(t, errors.Join(err, file.Close(), os.Chtimes(image, info.ModTime(), info.ModTime())))
}

func copyDir(p *agenttest.Pod) string {
	dirs, _ := filepath.Glob(filepath.Join(p.N.Overlay.Root, "copies", p.UID+".*"))
	return dirs[0]
}

func TestADamagedCopyIsRecoveredAndTheWorkspaceContinuesFromItsLastCheckpoint(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"at the final save", "at a requested save", "after a shutdown"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			n := newCopyNode(t)
			p, m := n.RunningPod("first"), workspaceOf(n, scratch("w"))
			mustMount(p, m)
			createFiles(p, map[string]string{"dir/a-rare-name": "saved"}, nil)
			write(p, "w/z", "saved")
			suspend(p)
			saved := headOf(n).Newest()
			corrupt(t, keptImages(n)[0]+"/disk.img", "a-rare-name")

			mustMount(p, m)
			writer := mountedCopy(p, "w").ID
			write(p, "w/z", "unsaved")
			switch how {
			case "at a requested save":
				_, _ = os.ReadDir(pathIn(p, "w/dir")) // ext4 finds the damage, which the save would not read
				if failure := saveNow(p, "w").Failure; !strings.Contains(failure.Message, "is damaged") {
					t.Errorf("the save reports %+v", failure)
				}
				mustReportOnWorkspace(p, grant.CodeSuperseded, "is damaged")
			case "after a shutdown": // as Linux 6.6 to 6.14 do
				disk, err := os.Open(copyDir(p) + "/disk")
				must(t, err)
				file, err := os.Open(pathIn(p, "w/z"))
				must(t, err)
				must(t, errors.Join(file.Sync(), file.Close(), fsfreeze.ShutDown(int(disk.Fd())), disk.Close()))
			}
			suspend(p)
			if got, head := recoveredFile(n, writer, "z"), headOf(n); got != "unsaved" || head.Newest() != saved || head.IsOpen() {
				t.Errorf("recovered %q; the head is %+v", got, head)
			}

			next := n.RunningPod("next")
			mustMount(next, m)
			mustRead(next, "w/dir/a-rare-name", "saved")
			mustRead(next, "w/z", "saved")
			mustHaveLost(next, "w", grant.Loss{Cause: grant.LossTakeover, SavedAt: saved.SavedAt})
		})
	}
}

func TestACopyThatCannotBeMountedFreesItsWorkspaceAndStaysUntilItIsDiscarded(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("first"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/file", "saved")
	writer, image := mustSave(p, "w").Writer.ID, copyDir(p)+"/disk.img"
	powerOff(t, n, p)
	corrupt(t, image, "\x53\xef\x01\x00") // the superblock's magic number and state
	n.API.Delete(p.UID)
	n.Restart()
	p.Reconcile()
	await.Until(t, "the release", func() bool { return !headOf(n).IsOpen() })

	next := copyNodeBeside(t, n).RunningPod("next")
	mustMount(next, m)
	mustRead(next, "w/file", "saved")
	_, err := os.Stat(image)
	must(t, err)
	_, err = inStore(n, workspaceRef).Series().Update(t.Context(), func(r *records.Record) error {
		r.DiscardFailed([]string{writer})
		return nil
	})
	must(t, err)
	awaitForgotten(p)
}
