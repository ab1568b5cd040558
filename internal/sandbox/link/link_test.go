package link_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/sandbox/link"
)

const (
	program  = "/usr/local/bin/node-mounts-link" // where a sandbox has this binary
	patience = 20 * time.Second
)

func TestMain(m *testing.M) {
	// Without arguments it is a process of the node, which will become this program.
	if len(os.Args) > 1 && os.Args[0] == program {
		os.Exit(link.Main("test", os.Args[1:], os.Stdout, os.Stderr))
	}
	simnode.Main()
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// sandbox is a container on a node with an agent. Its home folder is seen from outside.
type sandbox struct {
	*agenttest.Pod
	t    *testing.T
	home string
}

// start starts a Pod of the user 1000, with what home holds.
func start(t *testing.T, home string) sandbox {
	t.Helper()
	must(t, os.Chown(home, 1000, 100))
	self, err := os.Executable()
	must(t, err)
	n := agenttest.NewNode(t)
	n.MakeClaimDir("home/users/ada", 0o755)
	p := n.NewPod("sandbox")
	must(t, p.SetUpVolume(false))
	p.Start(simnode.ContainerOptions{ExtraBinds: map[string]string{self: program, home: "/home/jovyan"}})
	return sandbox{p, t, home}
}

// run runs the program as the sandbox's user, and returns what it prints.
func (s sandbox) run(args ...string) (status int, out string) {
	s.t.Helper()
	status, out, err := s.Ctr.AsUser(1000, 100).Exec(append([]string{program}, args...)...)
	must(s.t, err)
	return status, out
}

func (s sandbox) runInBackground() {
	s.t.Helper()
	if status, out := s.run("--background"); status != 0 || out != "" {
		s.t.Fatalf("it ends with %d: %s", status, out)
	}
}

// mounts has the agent mount ada's folder under these names, and nothing else.
func (s sandbox) mounts(targets ...string) {
	s.t.Helper()
	var all []grant.Mount
	for _, target := range targets {
		all = append(all, grant.Mount{Kind: grant.KindFiles, Source: "home/users/ada", Target: target})
	}
	s.Grant(all...)
	s.AwaitStatus(func(st *grant.Status) bool { return st.State == grant.StateReady })
}

// shows waits until the home folder holds exactly this: names, with " -> " and where
// they lead if they are links.
func (s sandbox) shows(want ...string) {
	s.t.Helper()
	tick, late := time.NewTicker(time.Millisecond), time.After(patience)
	defer tick.Stop()
	for {
		entries, err := os.ReadDir(s.home)
		must(s.t, err)
		var there []string
		for _, e := range entries {
			name := e.Name()
			if dest, err := os.Readlink(filepath.Join(s.home, name)); err == nil {
				name += " -> " + dest
			}
			there = append(there, name)
		}
		if strings.Join(there, "\n") == strings.Join(want, "\n") {
			return
		}
		select {
		case <-tick.C:
		case <-late:
			s.t.Fatalf("the home folder has %q, want %q", there, want)
		}
	}
}

func TestALinkIsCreatedAndRemovedWithItsMount(t *testing.T) {
	s := start(t, t.TempDir())
	s.runInBackground() // before the agent has put anything on the volume
	s.mounts("ada", "thesis")
	s.shows("ada -> /mnt/datalayer/ada", "thesis -> /mnt/datalayer/thesis")
	s.mounts("thesis")
	s.shows("thesis -> /mnt/datalayer/thesis")
	s.mounts("ada")
	s.shows("ada -> /mnt/datalayer/ada")
	s.mounts()
	s.shows()
}

func TestUserFilesInTheHomeFolderAreKept(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
	must(t, os.Mkdir(filepath.Join(dir, "folder"), 0o700))
	must(t, os.Symlink("/tmp", filepath.Join(dir, "link")))
	must(t, os.Symlink("/mnt/datalayer/file", filepath.Join(dir, "other-name")))
	own := []string{"file", "folder", "link -> /tmp", "other-name -> /mnt/datalayer/file"}
	s := start(t, dir)
	s.runInBackground()
	s.mounts("file", "folder", "link", "new")
	s.shows("file", "folder", "link -> /tmp", "new -> /mnt/datalayer/new", own[3])
	s.mounts()
	s.shows(own...)
}

func TestLinksOfACheckpointAreKeptWhereTheirMountsAreBack(t *testing.T) {
	first := start(t, t.TempDir())
	first.runInBackground()
	first.mounts("ada", "thesis")
	first.shows("ada -> /mnt/datalayer/ada", "thesis -> /mnt/datalayer/thesis")
	must(t, os.WriteFile(filepath.Join(first.home, "notes.txt"), nil, 0o600))
	var checkpoint bytes.Buffer
	w := tar.NewWriter(&checkpoint)
	must(t, w.AddFS(os.DirFS(first.home)))
	must(t, w.Close())

	second := start(t, t.TempDir())
	restore(t, &checkpoint, second.home)
	second.mounts("ada")
	second.shows("ada -> /mnt/datalayer/ada", "notes.txt", "thesis -> /mnt/datalayer/thesis")
	second.runInBackground()
	second.shows("ada -> /mnt/datalayer/ada", "notes.txt")
}

func restore(t *testing.T, checkpoint io.Reader, dir string) {
	t.Helper()
	for r := tar.NewReader(checkpoint); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		must(t, err)
		switch file := filepath.Join(dir, h.Name); h.Typeflag {
		case tar.TypeSymlink:
			must(t, os.Symlink(h.Linkname, file))
		case tar.TypeReg:
			must(t, os.WriteFile(file, nil, 0o600))
		}
	}
}

func TestNestedMountsShareOneLink(t *testing.T) {
	s := start(t, t.TempDir())
	s.runInBackground()
	var mounted []string
	for _, name := range []string{"models/nlp/bert", "models/gpt"} {
		on := filepath.Join(s.VolumePath(), name)
		must(t, os.MkdirAll(on, 0o755))
		must(t, unix.Mount("test", on, "tmpfs", 0, ""))
		t.Cleanup(func() { _ = unix.Unmount(on, 0) })
		mounted = append(mounted, on)
	}
	s.shows("models -> /mnt/datalayer/models")
	must(t, unix.Unmount(mounted[0], 0))
	must(t, os.Mkdir(filepath.Join(s.VolumePath(), "empty"), 0o755))
	s.shows("models -> /mnt/datalayer/models")
	// The folders stay, and lead to no mount.
	must(t, unix.Unmount(mounted[1], 0))
	s.shows()
}

func TestInvalidDirectoriesAreReported(t *testing.T) {
	s := start(t, t.TempDir())
	for _, c := range []struct{ args, says string }{
		{"--home=/home/ada", "cannot create links in /home/ada: no such file or directory"},
		{"--home=/etc", "cannot create links in /etc: "},
		{"--home=" + program, "cannot create links in " + program + ": not a directory"},
		{"--folders=/mnt/other", "/mnt/other: no such file or directory"},
		{"--folders=mnt", "--folders mnt is not an absolute path"},
	} {
		for _, background := range []string{"--background=false", "--background"} {
			if status, out := s.run(c.args, background); status == 0 || !strings.Contains(out, c.says) || !strings.Contains(out, "\nhint: ") {
				t.Errorf("with %s %s it ends with %d: %s", c.args, background, status, out)
			}
		}
	}
}

func TestItExitsOnASignal(t *testing.T) {
	dir, folders := t.TempDir(), t.TempDir()
	must(t, unix.Mount("test", folders, "tmpfs", 0, ""))
	t.Cleanup(func() { _ = unix.Unmount(folders, unix.MNT_DETACH) })
	must(t, os.Mkdir(filepath.Join(folders, "a"), 0o755))
	must(t, unix.Mount("test", filepath.Join(folders, "a"), "tmpfs", 0, ""))
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "--folders", folders, "--home", dir)
	cmd.Args[0] = program
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	must(t, cmd.Start())
	sandbox{t: t, home: dir}.shows("a -> " + filepath.Join(folders, "a"))
	must(t, cmd.Process.Signal(unix.SIGTERM))
	if err := cmd.Wait(); err != nil || out.Len() > 0 {
		t.Errorf("it ends with %v: %s", err, &out)
	}
	if _, err := os.Lstat(filepath.Join(dir, "a")); errors.Is(err, fs.ErrNotExist) {
		t.Error("the link has gone with it")
	}
}
