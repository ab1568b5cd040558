package checkout_test

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// inOverlay runs a shell script as ada in a new writable overlay on the checkout, and returns its
// standard output.
func inOverlay(t *testing.T, c *checkout.Checkout, script string, env ...string) string {
	t.Helper()
	const mount = `mount -t tmpfs tmpfs "$1"; cd "$1"; mkdir upper work view; chown "$3:$4" upper
		mount -t overlay overlay -o "lowerdir=$2,upperdir=upper,workdir=work,xino=on" view; cd view
		exec setpriv --reuid "$3" --regid "$4" --clear-groups sh -ec "$5"`
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", mount, "sh", shortDir(t), c.Path, fmt.Sprint(ada), fmt.Sprint(users), script)
	cmd.Env = append(env, "PATH=/usr/bin:/bin", "HOME=/nonexistent", "GIT_CONFIG_NOSYSTEM=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v: %s%s", script, err, out, stderr.String())
	}
	return string(out)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// commitAt commits a file, a file in a directory and a symlink, with the given commit time.
func commitAt(repo *gitserver.Repository, at time.Time) string {
	file := gitserver.Entry{Mode: "100644", Name: "file", ID: repo.Blob("old\n")}
	tree := repo.RawTree(gitserver.Entry{Mode: "40000", Name: "dir", ID: repo.RawTree(file)}, file,
		gitserver.Entry{Mode: "120000", Name: "link", ID: repo.Blob("/nonexistent")})
	sha := repo.GitWithStdin(fmt.Sprintf("tree %s\nauthor A <a@example.org> 1 +0000\ncommitter A <a@example.org> %d +0000\n\nmessage\n", tree, at.Unix()),
		"hash-object", "-t", "commit", "-w", "--stdin")
	repo.Git("update-ref", "refs/heads/main", sha)
	return sha
}

func TestTheIndexIsUpToDateAndAnImmediateEditIsDetected(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server})
	for name, age := range map[string]time.Duration{"past": time.Hour, "present": 0, "future": -time.Hour} {
		t.Run(name, func(t *testing.T) {
			c := w.in(t).mustGet(checkout.Request{URL: server.URL(repo.Name), Revision: commitAt(repo, time.Now().Add(-age))})
			// diff-files lists the entries whose stat data is outdated.
			if got := inOverlay(t, c, "git diff-files --name-only; echo new >file; git status --porcelain"); got != " M file\n" {
				t.Errorf("after an edit of the same size, git printed %q", got)
			}
		})
	}
}

func TestFilesHaveTheCommitsTimeUnlessAnEarlierOneHasTheirSize(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server})
	committed := time.Date(2020, 2, 3, 4, 5, 6, 0, time.UTC)
	c := w.mustGet(checkout.Request{URL: server.URL(repo.Name), Revision: commitAt(repo, committed)})
	for name, age := range map[string]time.Duration{".": 0, "dir": 0, "dir/file": 0, "file": time.Second, "link": 0} {
		info, err := os.Lstat(filepath.Join(c.Path, name))
		must(t, err)
		if !info.ModTime().Equal(committed.Add(-age)) {
			t.Errorf("the mtime of %s is %v", name, info.ModTime())
		}
	}
}

func TestABranchCanBePushedFromAWritableCopy(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	repo.Git("config", "http.receivepack", "true")
	sha := repo.CommitFiles("main", map[string]string{"README": "2\n"}, repo.CommitFiles("main", map[string]string{"README": "1\n"}))
	newer := repo.CommitFiles("main", map[string]string{"README": "3\n"}, sha)
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server})
	ca := filepath.Join(shortDir(t), "ca")
	must(t, os.WriteFile(ca, server.CA(), 0o644))
	c := w.mustGet(checkout.Request{URL: server.URL(repo.Name), Revision: sha})
	got := inOverlay(t, c, `git switch -qc x; echo mine >README; git -c user.name=Ada -c user.email=ada@example.org commit -qam mine
		git push -q origin x:before-fetch; git fetch -q; git push -q origin x; git rev-parse origin/main HEAD HEAD HEAD^`, "GIT_SSL_CAINFO="+ca)
	if want := repo.Git("rev-parse", newer, "x", "before-fetch", sha) + "\n"; got != want {
		t.Errorf("the copy has the commits\n%sand the server\n%s", got, want)
	}
}

func TestAPrivateHistoryThatExceedsTheLimitFitsWithADepth(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	sha := repo.CommitFiles("main", map[string]string{"README": "small\n"}, repo.CommitFiles("main", map[string]string{"large": noise(4 << 20)}))
	repo.Git("tag", "-am", "release", "v1", sha)
	server := w.https(private(&gitserver.HTTPS{}))
	w.open([]*gitserver.HTTPS{server}, func(c *checkout.Config) { c.Limits.Bytes = 1 << 20 })
	ask := checkout.Request{URL: server.URL(repo.Name), Revision: sha, Credential: &checkout.Credential{Token: canary}, Writable: true}
	if err := w.failure(ask, checkout.TooLarge); !strings.Contains(err.Error(), "depth") {
		t.Errorf("the error does not suggest a depth: %v", err)
	}
	ask.Depth = 1
	if got := inOverlay(t, w.mustGet(ask), "git rev-list --count HEAD; grep -c refs/tags/v1 .git/tags/packed-refs"); got != "1\n1\n" {
		t.Errorf("the numbers of commits and tags are %q", got)
	}
}

func TestEachOwnerHasItsOwnCheckout(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server})
	ask := checkout.Request{URL: server.URL(repo.Name), Revision: commitAt(repo, time.Now())}
	byDefault := w.mustGet(ask)
	for i, owner := range []grant.Owner{{UID: ada, GID: users}, {UID: ada, GID: 0}, {UID: 0, GID: 0}} {
		ask.Owner = &owner
		c := w.mustGet(ask)
		if shared := *c == *byDefault; shared != (i == 0) {
			t.Errorf("%v shares the default checkout: %t", owner, shared)
		}
		must(t, filepath.Walk(c.Path, func(path string, info fs.FileInfo, err error) error {
			must(t, err)
			if stat := info.Sys().(*syscall.Stat_t); int(stat.Uid) != owner.UID || int(stat.Gid) != owner.GID {
				t.Errorf("%s belongs to %d:%d, expected %v", path, stat.Uid, stat.Gid, owner)
			}
			return nil
		}))
	}
	for _, owner := range []grant.Owner{{UID: gitUser}, {UID: -1}, {GID: 1<<32 - 1}} {
		ask.Owner = &owner
		w.fails(ask, checkout.Invalid)
	}
}

func TestAPersistedCheckoutIsAcquiredAfterARebootWithoutTheServer(t *testing.T) {
	w := newWorld(t)
	// Persist syncs the whole filesystem, which is slow on a disk that other tests write to.
	shm, err := os.MkdirTemp("/dev/shm", "co")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(shm) })
	w.root = shm
	repo := w.repository()
	sha := repo.CommitFiles("main", map[string]string{"README": "secret\n"})
	server := w.https(private(&gitserver.HTTPS{}))
	w.open([]*gitserver.HTTPS{server})
	ask := checkout.Request{URL: server.URL(repo.Name), Revision: sha, Credential: &checkout.Credential{Token: canary}}
	before := w.mustGet(ask)
	must(t, w.store.Persist(before.Key))
	w.store.Close()

	w.open([]*gitserver.HTTPS{server}, func(c *checkout.Config) { c.BootID, c.Limits.IdleBytes = "the next boot", 0 })
	requests := server.Count("refs")
	after := w.store.Acquire(before.Key, "view")
	w.store.CollectGarbage(t.Context())
	if after == nil || *after != *before || content(t, after, "README") != "secret\n" || server.Count("refs") != requests {
		t.Errorf("acquired %v with %d requests, expected %v with none", after, server.Count("refs")-requests, before)
	}
	if w.store.Acquire("absent", "view") != nil || w.store.Persist("absent") == nil {
		t.Error("an absent checkout was found")
	}
	ask.Credential = &checkout.Credential{Token: "guess"}
	w.fails(ask, checkout.AuthRefused)
}
