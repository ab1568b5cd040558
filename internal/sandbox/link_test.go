package sandbox_test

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
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/test/await"
)

func (s pod) runInBackground() {
	s.t.Helper()
	if status, out := s.run("link", "--home=/home/jovyan", "--background"); status != 0 || out != "" {
		s.t.Fatalf("it exits with %d: %s", status, out)
	}
}

// shows waits until the home directory holds exactly these paths, with " -> " and the destination for links.
func (s pod) shows(want ...string) {
	s.t.Helper()
	await.NoError(s.t, "the links", func() error {
		var there []string
		_ = fs.WalkDir(os.DirFS(s.home), ".", func(name string, _ fs.DirEntry, _ error) error { // entries may vanish
			if dest, err := os.Readlink(filepath.Join(s.home, name)); err == nil {
				name += " -> " + dest
			}
			if name != "." {
				there = append(there, name)
			}
			return nil
		})
		if !slices.Equal(there, want) {
			return fmt.Errorf("the home folder has %q, want %q", there, want)
		}
		return nil
	})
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

func TestNestedTargetsAreLinkedAtTheLeaf(t *testing.T) {
	home := t.TempDir()
	must(t, os.MkdirAll(filepath.Join(home, "datasets/mine"), 0o755))
	must(t, os.Chown(filepath.Join(home, "datasets"), 1000, 100))
	must(t, os.Symlink("/mnt/datalayer/datasets/old", filepath.Join(home, "datasets/old")))
	s := start(t, home)
	s.runInBackground()
	s.mounts("datasets/penguins", "models/nlp/bert")
	s.shows("datasets", "datasets/mine", "datasets/penguins -> /mnt/datalayer/datasets/penguins",
		"models", "models/nlp", "models/nlp/bert -> /mnt/datalayer/models/nlp/bert")
	s.mounts("models") // the directory that link created makes room for it
	s.shows("datasets", "datasets/mine", "models -> /mnt/datalayer/models")
}

func TestInvalidDirectoriesAreReported(t *testing.T) {
	s := start(t, t.TempDir())
	for _, c := range []struct{ args, wantErr string }{
		{"--home=/home/ada", "cannot create links in /home/ada: no such file or directory"},
		{"--home=/etc", "cannot create links in /etc: "},
		{"--home=" + program, "cannot create links in " + program + ": not a directory"},
		{"--volume=/mnt/other", "/mnt/other: no such file or directory"},
		{"--volume=mnt", "--volume mnt is not an absolute path"},
	} {
		for _, background := range []string{"--background=false", "--background"} {
			if status, out := s.run("link", c.args, background); status == 0 || !strings.Contains(out, c.wantErr) || !strings.Contains(out, "\nhint: ") {
				t.Errorf("with %s %s it ends with %d: %s", c.args, background, status, out)
			}
		}
	}
}

func TestLinkUsesHOMEAndKeepsItsLinksAfterASignal(t *testing.T) {
	volume := volumeWith(t, statusfile.Status{Mounted: []string{"a", "home"}})
	home := filepath.Join(volume, "home") // a mount itself, which gets no link
	must(t, os.Mkdir(home, 0o755))
	other := filepath.Join(volume, "b") // mounted only in another Pod with this home
	must(t, os.Symlink(other, filepath.Join(home, "b")))
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "link", "--volume", volume)
	cmd.Args[0], cmd.Env = program, []string{"HOME=" + home}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	must(t, cmd.Start())
	s := pod{t: t, home: home}
	s.shows("a -> "+filepath.Join(volume, "a"), "b -> "+other)
	must(t, cmd.Process.Signal(unix.SIGTERM))
	if err := cmd.Wait(); err != nil || out.Len() > 0 {
		t.Errorf("it exits with %v: %s", err, &out)
	}
	s.shows("a -> "+filepath.Join(volume, "a"), "b -> "+other)
}

func TestAnImagesVolumeInAMountedHomeFailsTheStart(t *testing.T) {
	for _, point := range []string{"/mnt/datalayer/jovyan", "/mnt/datalayer/jovyan/work"} {
		s := start(t, t.TempDir())
		s.mounts("jovyan", "groups/lab")
		link := []string{"link", "--home=/mnt/datalayer/jovyan", "--background"}
		if status, out := s.run(link...); status != 0 {
			t.Fatalf("without a volume it ends with %d: %s", status, out)
		}
		must(t, s.Ctr.Mkdir("/mnt/datalayer/jovyan/work", 0o755))
		must(t, s.Ctr.Mount("tmpfs", point))
		if status, out := s.run(link...); status == 0 || !strings.Contains(out, "a volume at "+point+" hides") {
			t.Errorf("with a volume at %s it ends with %d: %s", point, status, out)
		}
	}
}
