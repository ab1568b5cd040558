package system_test

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/test/await"
)

// flipByte changes the first byte of some incompressible content in the workspace's packs.
func (w *workspaceWorld) flipByte(content []byte) {
	w.t.Helper()
	dir := w.inStore(w.workspace.Name + "@" + w.workspace.Status.StoreID)
	paths, _ := filepath.Glob(dir.Path() + "/packs/*")
	for _, path := range paths {
		stored, err := os.ReadFile(path)
		must(w.t, err)
		if at := bytes.Index(stored, content); at >= 0 {
			stored[at] ^= 1
			must(w.t, os.WriteFile(path, stored, 0o600))
			return
		}
	}
	w.t.Fatalf("none of %v has the content", paths)
}

// awaitCondition waits until a condition of the Workspace is true and has this text, and returns its message.
func (w *workspaceWorld) awaitCondition(conditionType, text string) (message string) {
	w.t.Helper()
	w.awaitStatus(conditionType+" with "+text, func(s v1alpha1.WorkspaceStatus) bool {
		if !meta.IsStatusConditionTrue(s.Conditions, conditionType) {
			return false
		}
		message = meta.FindStatusCondition(s.Conditions, conditionType).Message
		return strings.Contains(message, text)
	})
	return message
}

// The user does only what the messages say.
func oneByteIsDamaged(w *workspaceWorld) {
	victim := make([]byte, 20_000)
	_, _ = rand.Read(victim) // it never fails
	must(w.t, os.WriteFile(filepath.Join(w.VolumePath(), "w/victim"), victim, 0o644))
	w.save()
	w.write("w/later")
	must(w.t, w.api.Delete(w.t.Context(), w.binding))
	w.awaitStatus("the release", func(s v1alpha1.WorkspaceStatus) bool { return s.Writer == "" })
	w.n.agent.Kill()
	must(w.t, os.RemoveAll(filepath.Join(w.n.Root, "cow/saved")))
	w.flipByte(victim)
	w.startAgent(agentOptions{podUID: string(w.agentPod.UID)})

	w.binding = &v1alpha1.MountBinding{ObjectMeta: w.meta("again"), Spec: w.binding.Spec}
	must(w.t, w.api.Create(w.t.Context(), w.binding))
	await.NoError(w.t, "the refusal", func() error {
		must(w.t, w.api.Get(w.t.Context(), client.ObjectKeyFromObject(w.binding), w.binding))
		if ready := w.binding.ReadyCondition(); ready.Reason != v1alpha1.ReasonWorkspaceRefused || !strings.Contains(ready.Message, `"victim"`) {
			return fmt.Errorf("the binding has %+v", w.binding.Status)
		}
		return nil
	})
	message := w.awaitCondition(v1alpha1.ConditionDamaged, `"victim"`)
	w.patch(w.workspace, fmt.Sprintf(`{"spec": {"acceptDamage": %q}}`, regexp.MustCompile(`damaged-\d+`).FindString(message)))

	var file statusfile.Status
	await.Until(w.t, "the mount", func() bool {
		file, _ = statusfile.Read(w.VolumePath()) // it may not exist yet
		return slices.Contains(file.Mounted, "w")
	})
	w.mustFind("w/saved", true)
	w.mustFind("w/later", true)
	w.mustFind("w/victim", false)
	if file.ChangesLost["w"].Cause != grant.LossDamage {
		w.t.Errorf("the status file has %+v", file)
	}
	w.awaitCondition(v1alpha1.ConditionChangesLost, `"victim"`)
	w.end()
}
