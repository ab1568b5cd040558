package bridgefs_test

import (
	"context"
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/assets"
)

// shellIn is a shell that enters dir by itself. With Cmd.Dir, the chdir comes between vfork and exec, while a
// thread of this process cannot be stopped: a garbage collection would wait for that thread, the chdir for
// the filesystem, and the filesystem, which runs in this process, for the collection.
func shellIn(ctx context.Context, dir, script string) *exec.Cmd {
	return exec.CommandContext(ctx, "sh", "-ec", `cd "$1"; shift; `+script, "sh", dir)
}

func shellEnv() []string {
	return append(os.Environ(), "GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=safe.directory", "GIT_CONFIG_VALUE_0=*",
		"GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a@example.org", "GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a@example.org")
}

// sh runs a script in a folder and returns what it prints.
func sh(t *testing.T, dir, script string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // only for hangs: beside other tests, 4 s can become 60
	defer cancel()
	cmd := shellIn(ctx, dir, script)
	cmd.Env = shellEnv()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// onLaptop runs a script on the laptop, and waits until the other side sees what it did.
func (c *chain) onLaptop(t *testing.T, script string) {
	t.Helper()
	sh(t, c.laptop, script)
	c.awaitNotifications(t)
}

// A repository that was made on the laptop: the first status in the sandbox looks at each file, as
// their owner is another one there, and the next one at none. Git trusts no file that is as new as
// its index: these are older.
func TestGitDoesNotRehashUnchangedFiles(t *testing.T) {
	c := start(t, 2*time.Millisecond)
	c.onLaptop(t, `for i in $(seq 50); do head -c 100000 /dev/urandom >$i; done; touch -d '1 minute ago' *; git init -q; git add .; git commit -qm all`)
	if got := sh(t, c.mount, "git status --short"); got != "" {
		t.Errorf("nothing has changed, and git status prints %s", got)
	}
	before := c.folder.Activity().Read
	if got := sh(t, c.mount, "echo more >>7; git status --short"); got != " M 7\n" {
		t.Errorf("git status prints %q", got)
	}
	if read := c.folder.Activity().Read - before; read > 1_000_000 {
		t.Errorf("git status reads %d bytes again", read)
	}
}

func TestPythonImportsFromAFolder(t *testing.T) {
	c := start(t, 2*time.Millisecond)
	c.writeOnLaptop(t, "thesis.py", "import chapters.one\nprint(chapters.one.words)\n")
	must(t, os.Mkdir(filepath.Join(c.laptop, "chapters"), 0o755))
	c.writeOnLaptop(t, "chapters/one.py", "words = 100\n")
	python := assets.Shell(t, "python", "python3")
	if got := sh(t, c.mount, python+" thesis.py"); got != "100\n" {
		t.Errorf("it prints %q", got)
	}
	c.writeOnLaptop(t, "chapters/one.py", "words = 2000\n")
	if got := sh(t, c.mount, python+" thesis.py"); got != "2000\n" {
		t.Errorf("after an edit on the laptop it prints %q", got)
	}
}

// Locks count among the programs of one side.
func TestTwoProgramsShareADatabase(t *testing.T) {
	c := start(t, 2*time.Millisecond)
	sqlite := assets.Shell(t, "sqlite", "sqlite3") + " -cmd '.timeout 60000' db "
	sh(t, c.mount, sqlite+"'create table t(n); insert into t values (0)'")
	sh(t, c.mount, `count() { for i in $(seq 10); do `+sqlite+`'update t set n=n+1'; done; }
		count & first=$!; count & wait $first; wait $!`)
	for _, dir := range []string{c.mount, c.laptop} {
		if got := sh(t, dir, sqlite+"'select n from t'"); got != "20\n" {
			t.Errorf("after 20 updates of two programs it has %q", got)
		}
	}
}

// sed -i saves as editors do: it writes a new file, and gives it the name of the old one.
func TestAnEditorsSaveIsVisibleOnTheOtherSide(t *testing.T) {
	c := start(t, 2*time.Millisecond)
	c.writeOnLaptop(t, "chapter", "one\n")
	for _, save := range []struct{ in, see, words string }{{c.mount, c.laptop, "two"}, {c.laptop, c.mount, "three"}, {c.mount, c.laptop, "four"}} {
		sh(t, save.in, "sed -i s/.*/"+save.words+"/ chapter")
		c.awaitNotifications(t)
		if got := sh(t, save.see, "cat chapter; ls"); got != save.words+"\nchapter\n" {
			t.Errorf("the other side has %q", got)
		}
	}
}

// Programs on the laptop that wait for changes, such as a build, hear of the sandbox's.
func TestAWatcherOnTheLaptopSeesChangesFromTheSandbox(t *testing.T) {
	c := start(t, 2*time.Millisecond)
	queue, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	must(t, err)
	defer unix.Close(queue)
	_, err = unix.InotifyAddWatch(queue, c.laptop, unix.IN_CLOSE_WRITE|unix.IN_MOVED_TO|unix.IN_DELETE)
	must(t, err)
	sh(t, c.mount, "echo one >f; mv f g; rm g")
	heard := map[uint32]bool{}
	buffer := make([]byte, 4096)
	for deadline := time.Now().Add(2 * time.Minute); len(heard) < 3 && time.Now().Before(deadline); {
		if ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(queue), Events: unix.POLLIN}}, 100); ready == 0 {
			continue
		}
		n, err := unix.Read(queue, buffer)
		must(t, err)
		for b := buffer[:n]; len(b) > 0; b = b[unix.SizeofInotifyEvent+binary.NativeEndian.Uint32(b[12:]):] {
			heard[binary.NativeEndian.Uint32(b[4:])] = true
		}
	}
	if !heard[unix.IN_CLOSE_WRITE] || !heard[unix.IN_MOVED_TO] || !heard[unix.IN_DELETE] {
		t.Errorf("the watcher heard of %v alone", heard)
	}
}

// Colleagues share a folder that has new files belong to their group: a copy is of that group at first.
func TestADirectoryCanBeCopiedIntoASetgidDirectory(t *testing.T) {
	c := start(t, 0)
	c.onLaptop(t, "chmod 2775 .")
	from := filepath.Join(t.TempDir(), "results")
	must(t, os.Mkdir(from, 0o755))
	sh(t, c.mount, "cp -a "+from+" .")
	if attr, err := os.Stat(filepath.Join(c.laptop, "results")); err != nil || attr.Mode() != os.ModeDir|0o755 {
		t.Errorf("it has %v, %v", attr.Mode(), err)
	}
}

// They have run chmod -R g+s on it: the kernel takes that from a file before a program that is not root writes.
func TestASetgidFileIsWritable(t *testing.T) {
	c := start(t, 0)
	c.onLaptop(t, "echo old >written; echo old >saved; chmod -R 2777 .")
	sh(t, c.mount, "setpriv --reuid 1000 --regid 1000 --clear-groups sh -ec 'echo new >written; sed -i s/old/new/ saved'")
	if got := sh(t, c.laptop, "cat written saved"); got != "new\nnew\n" {
		t.Errorf("the laptop has %q", got)
	}
}
