package e2e_test

import (
	"encoding/json"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"
)

func mountsFollowThePodLifecycle(t *testing.T, w *world) {
	for _, story := range []struct {
		name string
		run  func(*testing.T, *world)
	}{
		{"a directory is mounted and unmounted in a running Pod", comesAndGoes},
		{"the home folder shows what is mounted", linked},
		{"verify and its probe pass", verified},
		{"a container that crashes keeps its mounts", crashes},
		{"what is saved after the deletion is on the claim", savesAtTheEnd},
		{"without an agent a deleted Pod stays and loses nothing", deadAgent},
	} {
		t.Run(story.name, func(t *testing.T) { story.run(t, w) })
	}
}

// comesAndGoes is the main job, from the grant to the end of the Pod.
func comesAndGoes(t *testing.T, w *world) {
	bare := w.run(t, pooled(t, "bare", nil))
	without := w.remove(t, bare)

	p := w.run(t, pooled(t, "sandbox", nil))
	w.mustGrant(t, p, home("ada"), dataset("mnist"))

	w.in(t, p, "sh", "-c", "echo kept >/mnt/datalayer/ada/note")
	if got := w.in(t, p, "stat", "-c", "%u:%g %a", "/mnt/datalayer/ada"); strings.TrimSpace(got) != "1000:100 775" {
		t.Errorf("a new home folder is %s, want 1000:100 775", got)
	}
	if got := w.in(t, p, "stat", "-c", "%u:%g %a", "/mnt/datalayer/mnist"); strings.TrimSpace(got) != "2000:3000 755" {
		t.Errorf("the data set is %s, and was 2000:3000 755 on the claim", got)
	}
	if got := w.in(t, p, "id", "-u"); strings.TrimSpace(got) != "1000" {
		t.Errorf("user code runs as %s, want 1000", got)
	}
	w.insideOnce(t, p, "ada", "mnist")
	mounts := w.in(t, p, "cat", "/proc/self/mountinfo")
	for target, flags := range map[string]string{"ada": "rw,nosuid,nodev", "mnist": "ro,nosuid,nodev,noexec"} {
		if !strings.Contains(mounts, " /mnt/datalayer/"+target+" "+flags) {
			t.Errorf("%s is not mounted %s:\n%s", target, flags, mounts)
		}
	}
	w.refused(t, p, "sh", "-c", "echo x >/mnt/datalayer/mnist/new")
	w.refused(t, p, "sh", "-c", "/mnt/datalayer/mnist/tool")
	w.refused(t, p, "mkdir", "/mnt/datalayer/beside")

	w.mustGrant(t, p)
	if got := w.in(t, p, "ls", "/mnt/datalayer"); strings.TrimSpace(got) != "" {
		t.Errorf("after the revocation there are: %s", got)
	}
	note, err := os.ReadFile(w.claim("home/users/ada/note"))
	if err != nil || string(note) != "kept\n" {
		t.Errorf("on the claim: %q, %v", note, err)
	}
	owner := &syscall.Stat_t{}
	must(t, syscall.Stat(w.claim("home/users/ada/note"), owner))
	if owner.Uid != 1000 || owner.Gid != 100 {
		t.Errorf("on the claim the file is of %d:%d, want 1000:100", owner.Uid, owner.Gid)
	}

	w.mustGrant(t, p, home("ada"), dataset("mnist"))
	with := w.remove(t, p)
	w.leftNothing(t, p)
	w.wentInTime(t, p)
	t.Logf("a Pod was gone %s after its deletion, and %s with two grants", without.Round(time.Millisecond), with.Round(time.Millisecond))
}

// row is one of verify's or its probe's.
type row struct{ Check, Node, Status, Detail, Hint string }

// isOff reports whether the row is about a feature that the release has disabled.
func (r row) isOff() bool {
	isOff := strings.HasSuffix(r.Detail, "is off") || r.Detail == "there is no controller" || strings.HasPrefix(r.Detail, "none: workspaces")
	return r.Status == "skip" && (isOff || r.Check == "agent-sandbox is recent")
}

// admitsPrivileged is the expected warning: pooled Pods have a privileged init container, so their
// namespace enforces no Pod Security level.
func (r row) admitsPrivileged() bool {
	return r.Status == "warn" && r.Check == "Pod Security in served namespaces"
}

// isLowOnSpace is a warning about the disk of the machine that runs the test.
func (r row) isLowOnSpace() bool {
	return r.Status == "warn" && r.Check == "Shared volumes have free space"
}

// verify runs verify, which has to end with this status, and returns its rows.
func (w *world) verify(t *testing.T, status int, more ...string) []row {
	t.Helper()
	var lists map[string]json.RawMessage
	out := w.ok(t, status, append([]string{"verify", "--agent-only", "-o", "json"}, more...)...)
	// The probe's progress comes first, on the other stream.
	if err := json.Unmarshal([]byte(out[max(0, strings.Index(out, "{")):]), &lists); err != nil {
		t.Fatalf("%v in %s", err, out)
	}
	var all []row
	for _, list := range []string{"results", "probe"} {
		var rows []row
		if text, there := lists[list]; there {
			must(t, json.Unmarshal(text, &rows))
		}
		all = append(all, rows...)
	}
	if len(all) == 0 {
		t.Fatalf("no rows in %s", out)
	}
	return all
}

// verified has a Pod with folders on the node: without one there is little to look
// at.
func verified(t *testing.T, w *world) {
	p := w.run(t, pooled(t, "looked-at", nil))
	w.mustGrant(t, p, home("ada"), dataset("mnist"))
	rows := w.verify(t, 0, "--probe")
	for _, r := range rows {
		if r.Status != "ok" && r.Detail != "there are no other components" && !r.admitsPrivileged() && !r.isOff() && !r.isLowOnSpace() {
			t.Errorf("%+v", r)
		}
	}
	t.Logf("%d rows", len(rows))
	w.remove(t, p)
	w.leftNothing(t, p)
}
