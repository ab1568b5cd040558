package e2e_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/soak"
)

const (
	workDir    = inPod + "/work"
	workShadow = inPod + "/home/shadow"
)

//soak:only workspaces
func TestHistoryLosesNothing(t *testing.T) {
	c, _ := newTwoNodesWithBucket(t, nil)
	c.runHistory(t, soak.Size(6, 50))
}

// runHistory rewinds in every way, and kills our components. It needs at least three turns.
func (c twoNodes) runHistory(t *testing.T, turns int) {
	run := c.runner(t)
	run("checkpoints equal their shadows", func(t *testing.T, c twoNodes) { checkpointsEqualTheirShadows(t, c, turns) })
	run("the checkpoint before rm -rf survives regenerations", checkpointSurvivesRegenerations)
	run("a deleted file is in no fork or snapshot", deletedFileIsInNoForkOrSnapshot)
	run("a larger size is applied or refused", largerSizeIsAppliedOrRefused)
	run("our components are killed during a rewind", killedDuringRewind)
}

// turn is a checkpoint, and the output of `tenant tree` for its shadow.
type turn struct {
	client.Checkpoint
	tree string
}

// session is a workspace of the repository with the name of its Pod, which runs on the second node. The Pod applies
// every edit to a shadow too, which is a directory in its mount "home".
type session struct{ task }

// startSessions starts a session under each runtime. gVisor has its default cache.
func (c twoNodes) startSessions(t *testing.T, prefix string) (sessions []session) {
	t.Helper()
	names, classes := []string{"runc", gvisor}, []string{"", gvisor}
	for i := range classes {
		pod := pooled(t, prefix+"-"+names[i], func(r *client.Runtime) { r.RuntimeClass = classes[i] })
		heir := pooled(t, pod.Name+"-heir", func(r *client.Runtime) { r.RuntimeClass = classes[1-i] })
		sessions = append(sessions, session{task{twoNodes: c, pod: c.second.create(t, c.second.here(pod)), heir: c.first.create(t, c.first.here(heir))}})
	}
	t.Cleanup(func() { // all at once, which is quicker than the cleanup of each Pod
		for _, s := range sessions {
			for _, p := range []*corev1.Pod{s.pod, s.heir} {
				_ = c.first.api.CoreV1().Pods(runtimes).Delete(context.Background(), p.Name, metav1.DeleteOptions{}) // that cleanup reports a failure
			}
		}
	})
	for _, s := range sessions {
		c.second.waitReady(t, s.pod)
		c.first.waitReady(t, s.heir)
		if c.lacksSharedVolume {
			s.cli(t, 0, "grant", s.pod.Name, "--kind=empty", "--size=128Mi", "--target=home")
		} else {
			s.cli(t, 0, "grant", s.pod.Name, "--source=home/users/"+s.pod.Name, "--target=home")
		}
		s.cli(t, 0, "grant", s.pod.Name, "--workspace", s.pod.Name, "--kind=git", "--source", c.first.app().Source, "--revision", c.first.commit,
			"--size=64Mi", "--keep-last=200", "--target=work")
	}
	for _, s := range sessions {
		s.cli(t, 0, "wait", s.pod.Name, "--timeout=2m")
		c.second.createShadow(t, s.pod, workDir, workShadow)
	}
	return sessions
}

// eachSession runs a test for all sessions at once.
func eachSession(t *testing.T, sessions []session, test func(*testing.T, session)) {
	t.Run("in", func(t *testing.T) {
		for _, s := range sessions {
			t.Run(s.pod.Name, func(t *testing.T) {
				t.Parallel()
				test(t, s)
			})
		}
	})
}

// cli runs a command that must end with this status.
func (s session) cli(t *testing.T, status int, args ...any) string {
	t.Helper()
	words := []string{"-n", runtimes}
	for _, arg := range args {
		words = append(words, fmt.Sprint(arg))
	}
	return s.first.ok(t, status, words...)
}

// decodeDocument skips the progress, which comes first on the other stream.
func decodeDocument[T any](t *testing.T, out string) (document T) {
	t.Helper()
	if err := json.NewDecoder(strings.NewReader(out[max(0, strings.Index(out, "{")):])).Decode(&document); err != nil {
		t.Fatalf("%v in:\n%s", err, out)
	}
	return document
}

func (s session) save(t *testing.T, note string) client.Checkpoint {
	t.Helper()
	return decodeDocument[client.Checkpoint](t, s.cli(t, 0, "save", s.pod.Name, "--note", note, "-o=json"))
}

func (s session) rewind(t *testing.T, to client.Checkpoint) client.Rewound {
	t.Helper()
	rewound := decodeDocument[client.Rewound](t, s.cli(t, 0, "rewind", s.pod.Name, to.Number, "-o=json", "--timeout=3m"))
	if got := rewound.Checkpoint; got.Digest != to.Digest || got.RewoundTo != to.Number {
		t.Fatalf("the rewind to %+v has added %+v", to, got)
	}
	return rewound
}

// edit runs a script, and returns the tree of the shadow. The script must change both in the same way.
func (s session) edit(t *testing.T, script string) string {
	t.Helper()
	return s.second.in(t, s.pod, "sh", "-ec", "{ "+script+"; } >/dev/null; tenant tree "+workShadow)
}

// play makes random edits, of which one is `rm -rf *`, with a save after each turn.
func (s session) play(t *testing.T, random *rand.Rand, count int) (turns []turn) {
	t.Helper()
	for i := range count {
		script := fmt.Sprintf("tenant mutate -seed=%d -count=%d %s %s", random.Uint64(), 5+random.IntN(40), workDir, workShadow)
		if i == count*2/3 {
			script = "cd " + workDir + "; rm -rf *; cd " + workShadow + "; rm -rf *"
		}
		t.Log(script)
		tree := s.edit(t, script)
		turns = append(turns, turn{s.save(t, fmt.Sprint("turn ", i)), tree})
	}
	return turns
}

func checkpointsEqualTheirShadows(t *testing.T, c twoNodes, count int) {
	eachSession(t, c.startSessions(t, "turns"), func(t *testing.T, s session) {
		random := soak.Rand(t)
		turns := s.play(t, random, count)
		s.wantUndone(t, turns[0])
		// Each turn is rewound in one of three ways. The order is random, so that the rewinds go in both directions.
		random.Shuffle(len(turns), func(i, j int) { turns[i], turns[j] = turns[j], turns[i] })
		third := len(turns) / 3
		for _, to := range turns[:third] {
			s.rewind(t, to.Checkpoint)
			s.second.wantTree(t, s.pod, "work", to.tree)
		}
		s.wantHolderHandled(t, turns[0], turns[third])
		s.cli(t, 0, "revoke", s.pod.Name, "work", "--wait")
		for i, to := range turns[third : 2*third] {
			s.rewind(t, to.Checkpoint)
			on, p := s.either(i + 1)
			s.cli(t, 0, "grant", p.Name, "--workspace", s.pod.Name, "--target=work", "--wait")
			on.wantTree(t, p, "work", to.tree)
			s.cli(t, 0, "revoke", p.Name, "work", "--wait")
		}
		s.cli(t, 0, "grant", s.heir.Name, "--workspace", s.pod.Name, "--target=work", "--wait")
		for _, to := range turns[2*third:] {
			s.rewind(t, to.Checkpoint)
			s.first.wantTree(t, s.heir, "work", to.tree)
		}
		for i, of := range turns[:soak.Size(2, len(turns))] {
			s.wantForked(t, i, of)
			s.wantExtracted(t, of)
		}
		s.wantThinned(t, turns[0])
		s.cli(t, 0, "revoke", s.heir.Name, "work", "--wait")
		s.cli(t, 0, "delete", "workspace", s.pod.Name)
	})
}

// either returns the session's Pod for an even number and its heir for an odd one, with its node.
func (s session) either(i int) (*cowWorld, *corev1.Pod) {
	if i%2 == 0 {
		return s.second, s.pod
	}
	return s.first, s.heir
}

// wantUndone rewinds a workspace with changes that are not saved, and undoes that.
func (s session) wantUndone(t *testing.T, to turn) {
	t.Helper()
	unsaved := s.edit(t, "echo unsaved | tee "+workDir+"/unsaved "+workShadow+"/unsaved")
	rewound := s.rewind(t, to.Checkpoint)
	s.second.wantTree(t, s.pod, "work", to.tree)
	s.rewind(t, rewound.Previous)
	s.second.wantTree(t, s.pod, "work", unsaved)
}

// wantHolderHandled rewinds from one turn to another while a process has the workspace open.
func (s session) wantHolderHandled(t *testing.T, from, to turn) {
	t.Helper()
	s.rewind(t, from.Checkpoint)
	holder := s.second.begin(t, s.pod, "hold-open", workDir)
	defer holder.end(t)
	if s.pod.Spec.RuntimeClassName != nil { // a node cannot tell a process in gVisor from its cache, and cuts both off
		s.rewind(t, to.Checkpoint)
		s.second.wantTree(t, s.pod, "work", to.tree)
		return
	}
	wantMatch(t, s.cli(t, 1, "rewind", s.pod.Name, to.Number), "^error: WorkspaceBusy: .*tenant")
	s.second.wantTree(t, s.pod, "work", from.tree)
	s.second.in(t, s.pod, "touch", workDir+"/still-writable")
}

func (s session) wantForked(t *testing.T, i int, of turn) {
	t.Helper()
	on, p := s.either(i)
	name := s.pod.Name + "-fork"
	s.cli(t, 0, "fork", s.pod.Name, p.Name, "--checkpoint", of.Number, "--name", name, "--target=fork")
	on.wantTree(t, p, "fork", of.tree)
	s.unmountAndDelete(t, p, "fork", name)
}

func (s session) unmountAndDelete(t *testing.T, p *corev1.Pod, target, name string) {
	t.Helper()
	s.cli(t, 0, "revoke", p.Name, target, "--wait")
	s.cli(t, 0, "delete", "workspace", name)
}

// wantExtracted extracts a checkpoint into the mount "home", where the Pod lists it.
func (s session) wantExtracted(t *testing.T, of turn) {
	t.Helper()
	name := fmt.Sprint("extracted-", of.Number)
	must(t, s.first.extract(t.Context(), s.pod.Name, of.Number, s.inHome(name)))
	s.second.wantTree(t, s.pod, "home/"+name, asExtracted(of.tree))
}

// extract writes a checkpoint to a new directory, which the Pods' user then owns.
func (w *world) extract(ctx context.Context, workspace string, checkpoint int64, dir string) error {
	out, err := w.command(ctx, "store", "extract", w.store.location(), runtimes+"/"+workspace, dir, "--verbatim", fmt.Sprint("--checkpoint=", checkpoint))
	if err != nil {
		return fmt.Errorf("extracting the checkpoint %d of %s: %w: %s", checkpoint, workspace, err, out)
	}
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Lchown(path, client.DefaultUser, -1)
	})
}

// asExtracted returns a tree without what an extraction never creates: setuid and sticky bits, and hard links to symlinks.
func asExtracted(tree string) string {
	tree = strings.NewReplacer(`" dtrwx`, `" drwx`, `" trwx`, `" -rwx`, `" urwx`, `" -rwx`).Replace(tree)
	return regexp.MustCompile(`(" Lrwxrwxrwx \w+) linked to .*`).ReplaceAllString(tree, "$1")
}

// wantThinned lowers the number of kept checkpoints of the workspace, which the heir has.
func (s session) wantThinned(t *testing.T, old turn) {
	t.Helper()
	s.cli(t, 0, "grant", s.heir.Name, "--workspace", s.pod.Name, "--target=work", "--keep-last=1", "--keep-hourly=0", "--keep-daily=0", "--wait")
	s.save(t, "thins the history")
	wantMatch(t, s.cli(t, 1, "rewind", s.pod.Name, old.Number), `^error: CheckpointNotFound: .*\d{4}-\d\d-\d\d`)
}

// checkpointSurvivesRegenerations uses the default history, and fills two thirds of the workspace each time.
func checkpointSurvivesRegenerations(t *testing.T, c twoNodes) {
	const generate = "dd if=/dev/urandom of=generated bs=1M count=41"
	w := c.second
	p := w.run(t, w.here(pooled(t, "regenerated", nil)))
	s := session{task{twoNodes: c, pod: p}}
	s.cli(t, 0, "grant", p.Name, "--workspace", p.Name, "--size=64Mi", "--target=work", "--wait")
	runAndSave := func(script string) client.Checkpoint {
		w.in(t, p, "sh", "-ec", "cd "+workDir+"; "+script)
		return s.save(t, "")
	}
	first := runAndSave("echo source >main.go; " + generate)
	tree := w.in(t, p, "tenant", "tree", workDir)
	for range 3 {
		runAndSave("rm -rf *")
		runAndSave(generate)
	}
	s.rewind(t, first)
	w.wantTree(t, p, "work", tree)
	s.unmountAndDelete(t, p, "work", p.Name)
}

// storedCopies returns the files beneath dir that have a part of a secret. Random bytes are stored as they are.
func storedCopies(t *testing.T, dir, secret string) (found []string) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		var content []byte
		if err == nil && entry.Type().IsRegular() {
			content, err = os.ReadFile(path)
		}
		if bytes.Contains(content, []byte(secret[1000:1032])) {
			found = append(found, path)
		}
		if os.IsNotExist(err) { // a prune has removed it
			return nil
		}
		return err
	}))
	return found
}

func deletedFileIsInNoForkOrSnapshot(t *testing.T, c twoNodes) {
	eachSession(t, c.startSessions(t, "secret")[:soak.Size(1, 2)], func(t *testing.T, s session) {
		name := s.pod.Name
		// The file that stays shares its pack with the secret.
		secret := c.second.in(t, s.pod, "sh", "-ec", "cd "+workDir+"; echo stays >kept; head -c 4096 /dev/urandom | tee secret")
		leaky := s.save(t, "with the secret")
		c.second.in(t, s.pod, "rm", workDir+"/secret")
		clean := s.save(t, "without it")
		if got := s.cli(t, 0, "cat", "secret", "--workspace", name, "--checkpoint", leaky.Number); got != secret {
			t.Fatal("the history lacks the secret")
		}

		s.cli(t, 0, "snapshot", "--workspace", name, name+"-mounted")
		s.cli(t, 0, "snapshot", "--workspace", name, "--checkpoint", clean.Number, name+"-checkpoint")
		s.cli(t, 0, "fork", name, s.heir.Name, "--checkpoint", clean.Number, "--name", name+"-fork", "--target=fork")
		s.cli(t, 0, "fork", name+"-fork", s.heir.Name, "--name", name+"-nested", "--target=nested")
		s.cli(t, 0, "snapshot", s.heir.Name, "fork", name+"-fork")
		s.cli(t, 0, "grant", s.heir.Name, "--workspace", name+"-next", "--snapshot", name+"-checkpoint", "--target=next", "--wait")
		s.cli(t, 0, "save", name+"-next")
		for _, target := range []string{"fork", "nested", "next"} {
			c.first.wantOutput(t, s.heir, "cd "+inPod+"/"+target+"; cat kept; [ ! -e secret ]", "stays\n")
			s.wantNoSecret(t, "--workspace="+name+"-"+target, secret, leaky)
		}
		for _, suffix := range []string{"mounted", "checkpoint", "fork"} {
			s.wantNoSecret(t, "--snapshot="+name+"-"+suffix, secret, leaky)
		}
		own := c.first.workspaceDir(t, name)
		found := storedCopies(t, c.first.store.local(t, runtimes), secret)
		if len(found) != 1 || !strings.Contains(found[0], "/"+filepath.Base(own)+"/") {
			t.Errorf("the secret is in %q, want one pack in %s", found, own)
		}

		s.cli(t, 0, "fork", name, s.heir.Name, "--checkpoint", leaky.Number, "--name", name+"-leaky", "--target=leaky")
		wantMatch(t, s.cli(t, 1, "drop-history", name), "^error: CheckpointPinned: .*"+name+"-leaky")
		s.unmountAndDelete(t, s.heir, "leaky", name+"-leaky")
		wantMatch(t, s.cli(t, 0, "drop-history", name), "^  mountsnapshot/"+name+"-mounted,", "^  backups")
		if found := storedCopies(t, c.first.store.local(t, runtimes), secret); len(found) > 0 {
			t.Errorf("after the drop, the secret is in %q", found)
		}
		wantMatch(t, s.cli(t, 1, "fork", name, s.heir.Name, "--checkpoint", leaky.Number, "--target=again"), "^error: CheckpointNotFound: ")
		c.second.wantOutput(t, s.pod, "cat "+workDir+"/kept", "stays\n")
		wantMatch(t, s.cli(t, 0, "cat", "kept", "--workspace", name+"-nested"), "^stays$") // the drop has rewritten its pack
	})
}

// wantNoSecret tries to read the secret from a fork, a snapshot, or a workspace that has started from a snapshot.
func (s session) wantNoSecret(t *testing.T, source, secret string, leaky client.Checkpoint) {
	t.Helper()
	wantMatch(t, s.cli(t, 0, "cat", "kept", source), "^stays$")
	for _, selection := range []string{"", "--checkpoint=0", fmt.Sprint("--checkpoint=", leaky.Number)} {
		for _, call := range []string{"cat secret", "ls", "diff --ignored", "diff --patch --ignored", "export --all"} {
			out, _ := s.first.command(t.Context(), strings.Fields(call+" -n "+runtimes+" "+source+" "+selection)...)
			namesIt := call != "cat secret" && strings.Contains(strings.ReplaceAll(out, s.pod.Name, ""), "secret")
			if namesIt || strings.Contains(out, secret[1000:1032]) {
				t.Errorf("%s %s %s shows the secret: %.300q", call, source, selection, out)
			}
		}
	}
}

// rolesAllowHistory runs the guide's Python example with the service's narrow account, and the same commands as an
// ordinary user. Neither may change the other's history.
func rolesAllowHistory(t *testing.T, c twoNodes) {
	s := c.newService(t)
	c.second.run(t, c.second.here(pooled(t, "own", nil)))
	out := s.python(t, "sandbox = 'own'\n"+codeBlocks(t, historyPage, "python")[3])
	wantMatch(t, out, `^\('story-\w+',\)$`)

	admin := c.admin(t)
	admin.do(t, ordinaryUser)
	user := admin.saveKubeconfig(t, "assistants", "user")
	user.do(t, `kubectl config set-context --current --namespace=`+runtimes+`
node-mounts grant own --workspace mine --size 64Mi --target mine --wait
number=$(node-mounts save mine --note first | awk '{print $NF}')
node-mounts rewind mine $number
node-mounts pin mine $number
node-mounts fork mine own --checkpoint $number --name attempt --target fork
node-mounts promote attempt
node-mounts revoke own fork --wait
node-mounts delete workspace attempt
node-mounts unpin mine $number
node-mounts drop-history mine`)
	for command, refusal := range map[string]string{
		"save story --note stolen":                      "belongs to a service",
		"rewind story 1":                                "belongs to a service",
		"drop-history story --before 1":                 "belongs to a service",
		"pin story 1":                                   "belongs to a service",
		"fork story own --checkpoint 1 --target stolen": "without the verb delegate on the MountPolicy assistants",
	} {
		out, err := user.run(t, "node-mounts "+command+" --user ada --policy assistants", "")
		if err == nil {
			t.Errorf("%s has succeeded", command)
		}
		wantMatch(t, out, refusal)
	}
	s.python(t, `
with pytest.raises(Exception, match="belongs to another user"):
    mounts.rewind("mine", 1)`)
}
