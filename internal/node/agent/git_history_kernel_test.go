package agent_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// addHistory makes the node's commit the third of four on main, with tags on the first two. Other tags are on
// the fourth, and on another branch.
func (n *gitNode) addHistory() {
	commit := func(branch, text, parent string) string {
		return n.repo.CommitFiles(branch, map[string]string{"README.md": text + "\n"}, parent)
	}
	second := commit("main", "second", n.commit)
	n.repo.Git("tag", "light", n.commit)
	n.repo.Git("tag", "-am", "first", "v0", n.commit)
	n.repo.Git("tag", "-am", "second", "v1", second)
	n.repo.Git("tag", "-am", "nested", "signed/v0", "v0")
	n.repo.Git("tag", "-am", "secret", "embargoed", commit("security", "secret", second))
	n.commit = commit("main", "third", second)
	n.repo.Git("tag", "v2", commit("main", "fourth", n.commit))
}

// unreachableObjects is a script that prints the objects that no ref or HEAD leads to, and fails if one is missing.
const unreachableObjects = "git fsck --unreachable --no-reflogs"

func TestACopyHasItsCommitsAncestryAndTagsAndNothingElse(t *testing.T) {
	t.Parallel()
	for name, server := range map[string]*gitserver.HTTPS{"any commit": {}, "only tips": {ProtocolV0: true}} {
		t.Run("the server serves "+name, func(t *testing.T) {
			t.Parallel()
			n := newGitNode(t, server)
			enableCopyOnWrite(n.Node)
			n.addHistory()
			full, shallow, p := copyOf(n.repository("app")), copyOf(n.repository("shallow")), n.RunningPod("pod")
			shallow.Depth = 2
			mustMount(p, full, shallow, n.repository("ro"))
			const describe = unreachableObjects + "; git rev-list --count HEAD; git rev-parse --is-shallow-repository; git for-each-ref --format='%(refname:short)'"
			app := n.copyIn(p)
			app.expect(describe+"; git describe --dirty --abbrev=0", "3\nfalse\nlight\nsigned/v0\nv0\nv1\nv1\n")
			app.expect("cd ../shallow; "+describe, "2\ntrue\nv1\n")
			app.expect("cd ../ro; "+describe, "1\ntrue\n")
		})
	}
}

func TestACopyIsOnItsBranchWhichOtherCopiesOfTheCheckoutDoNotSee(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	events := &recordedEvents{}
	n.Events = events
	enableCopyOnWrite(n.Node)
	n.addHistory()
	n.repo.Git("config", "http.receivepack", "true")
	ada, bob := n.RunningPod("ada"), n.RunningPod("bob")
	detached := copyOf(n.repository("app"))
	main, private := detached, detached
	main.Branch, private.Branch = "main", `ada/"plan";#1`
	mustMount(ada, private)
	sent := n.server.BytesSent()
	mustMount(bob, main)
	if n.server.BytesSent() != sent || len(n.checkouts()) != 1 {
		t.Errorf("another branch caused another fetch: %v", n.checkouts())
	}
	const status = "git status -sb"
	n.copyIn(ada).expect(status, fmt.Sprintf("## %s...origin/%[1]s\n", private.Branch))
	app := n.copyIn(bob)
	app.expect(status+"; git diff origin/main; grep -rl plan .git || :; echo x >>.git/info/exclude; touch .git/hooks/x", "## main...origin/main\n")
	pushed := app.run("git pull -q; echo mine >>README.md; git commit -qam mine; git push -q; git rev-parse HEAD")
	if got := n.repo.Git("rev-parse", "main") + "\n"; got != pushed {
		t.Errorf("the server has %s, and the copy %s", got, pushed)
	}

	mustMount(bob, private)
	if !strings.Contains(events.String(), "applies at the next reset") {
		t.Errorf("with another branch, the events are %s", events)
	}
	shallow := main
	shallow.Depth = 1
	if st := mustMount(bob, shallow); !strings.Contains(st.Messages["app"], "the new depth applies at the next reset") {
		t.Errorf("with another depth, the status is %+v", st)
	}
	mustMount(bob, detached)
	app.expect("git rev-parse main", pushed)
	mustMount(bob, main)
	reset(bob, "app")
	app.expect(status+"; git rev-parse HEAD", "## main...origin/main\n"+n.commit+"\n")
}

func TestASnapshotOnAnotherNodeHasItsOriginsRefsAndObjectsAfterTheServerHasChanged(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	first.addHistory()
	origin, copied := first.RunningPod("origin"), second.RunningPod("copied")
	scripts := []string{
		":", "git pack-refs --all", "git gc -q --prune=now", "git repack -adq", "rm .git/objects/pack/*.keep; git gc -q --prune=now",
		"git fetch -q; git merge -q origin/main; git tag -d v0", "git multi-pack-index write; git commit-graph write --reachable",
	}
	var origins, copies []grant.Mount
	for i := range len(scripts) + 1 {
		m := copyOf(first.repository(fmt.Sprint("app", i)))
		copies = append(copies, fromSnapshot(m, fmt.Sprint("app@", i)))
		if m.Branch = "main"; i == len(scripts) {
			m.Depth = 2
		}
		origins = append(origins, newWorkspace(first.Node, m))
	}
	const describe = "git fsck --no-dangling 2>&1; git status -sb; git show-ref -d; git log --all --stat; git describe"
	mustMount(origin, origins...)
	var want []string
	for i, script := range append(scripts, ":") {
		dir := first.workTree(origin.VolumePath() + "/" + origins[i].Target)
		want = append(want, dir.run("{ echo work >work; git add work; git commit -qm work; "+script+"; } >&2; "+describe))
		mustSnapshot(origin, origins[i].Target, copies[i].Snapshot)
	}

	first.repo.Git("tag", "-d", "v0", "signed/v0", "v2")
	first.repo.Git("tag", "-fam", "moved", "v1", "light")
	first.repo.Git("tag", "-am", "added", "v3", first.commit)
	first.repo.CommitFiles("main", map[string]string{"README.md": "forced\n"}, first.commit)
	first.repo.Git("-c", "pack.compression=0", "repack", "-adF") // so that the next pack has another name
	first.repo.Git("config", "pack.compression", "0")
	mustMount(copied, copies...)
	for i, m := range copies {
		second.workTree(copied.VolumePath()+"/"+m.Target).expect(describe, want[i])
	}

	// git does not fetch an object that it can see, and only the second node's checkout has the new tags.
	mustMount(copied, newWorkspace(second.Node, copies[0]))
	fetched := second.workTree(copied.VolumePath() + "/app0").run("git fetch -q origin tag v3; " + describe)
	mustSnapshot(copied, "app0", "fetched@99")
	mustMount(origin, fromSnapshot(copyOf(first.repository("app")), "fetched@99"))
	first.copyIn(origin).expect(describe, fetched)
}

func TestGitLeavesTheHistoryAndUnchangedFilesInTheBase(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	p := n.RunningPod("pod")
	mustMount(p, copyOf(n.repository("app")))
	// Adding an object that a pack has makes git touch that pack.
	n.copyIn(p).run("git diff-index --quiet HEAD; git reset --hard; cp README.md copy; git add copy; git commit -m copy; git gc")
	pack := ".git/objects/pack/" + strings.TrimSpace(n.copyIn(p).run("basename .git/objects/pack/*.keep .keep")) + ".pack"
	for name, want := range map[string]int{"copy": 1, "README.md": 0, pack: 0} {
		if found, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "copies/*/disk/upper", name)); len(found) != want {
			t.Errorf("the upper directory has %s %d times, want %d", name, len(found), want)
		}
	}
}
