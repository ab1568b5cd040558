package layer_test

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// export returns the members of the tar with their content or target, and the lines of its ChangesFile. GNU tar and
// Python must accept it.
func export(t *testing.T, c layer.Content) (members, notes []string) {
	t.Helper()
	var archive bytes.Buffer
	omissions, err := view.Export(t.Context(), &archive, c, false)
	check(t, err)
	const python = `import sys, tarfile
tarfile.open(fileobj=sys.stdin.buffer, mode="r|").extractall(**({"filter": "data"} if hasattr(tarfile, "data_filter") else {}))`
	for _, cmd := range []*exec.Cmd{exec.Command("tar", "x"), exec.Command("python3", "-c", python)} {
		cmd.Dir, cmd.Stdin = t.TempDir(), bytes.NewReader(archive.Bytes())
		if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
			t.Fatalf("%s: %v: %s", cmd.Path, err, out)
		}
	}
	r := tar.NewReader(&archive)
	for h, err := r.Next(); !errors.Is(err, io.EOF); h, err = r.Next() {
		check(t, err)
		content, err := io.ReadAll(r)
		check(t, err)
		if h.Mode&^0o755 != 0 {
			t.Errorf("%s has the mode %o", h.Name, h.Mode)
		}
		if h.Name == view.ChangesFile {
			notes = strings.Split(strings.TrimSpace(string(content)), "\n")
		} else {
			members = append(members, strings.TrimSpace(fmt.Sprint(h.Name, " ", h.Linkname, strings.ReplaceAll(string(content), "\x00", "0"))))
		}
	}
	if n := strings.Count(strings.Join(notes, ""), `"type":"!"`); n != omissions {
		t.Errorf("%d omissions were counted, and %d listed", omissions, n)
	}
	return members, notes
}

func TestChangesAreListedAndExported(t *testing.T) {
	v := newOverlay(t, "kept", "touched", "edited", "socket", "gone/f", "old/sub/f", "emptied/f", "a/1", "b/2")
	t.Chdir(v.path)
	check(t, errors.Join(os.Chtimes("touched", time.Unix(1, 0), time.Unix(1, 0)), os.WriteFile("edited", []byte("EDITED"), 0), os.Link("edited", "link"),
		os.Remove("socket"), unix.Mknod("socket", unix.S_IFSOCK|0o600, 0), os.RemoveAll("gone"), os.RemoveAll("emptied")))
	v.save()
	check(t, errors.Join(os.Rename("old", "new"), exchange("a", "b"), unix.Chmod("edited", 0o6777), os.Symlink("../kept", "new/s")))
	create(t, ".", "emptied/", "new.txt")
	v.save()

	wantLines(t, diffLines(t, v.content()), "R a/ b/", "R b/ a/", "M edited", "D emptied/", "A emptied/", "D gone/", "A link",
		"R new/ old/", "A new/s", "A new.txt", "M socket")
	members, notes := export(t, v.content())
	wantLines(t, members, "a/", "b/", "edited EDITED", "emptied/", "link edited", "new/", "new.txt new.txt", "new/s ../kept")
	wantLines(t, notes, `{"from":"b/","path":"a/","type":"R"}`, `{"from":"a/","path":"b/","type":"R"}`, `{"path":"emptied/","type":"D"}`,
		`{"path":"gone/","type":"D"}`, `{"from":"old/","path":"new/","type":"R"}`, `{"path":"socket","reason":"it is a FIFO or a socket","type":"!"}`)
	if h, err := layer.ReadHeader(t.Context(), v.saved); h.Base != testBase() || h.Owner != testOwner() || h.Entries != 12 || h.Bytes != 20 || err != nil {
		t.Errorf("the header is %+v, %v", h, err)
	}
}

func TestAnExportHasNothingThatCouldHarmWhoUnpacksIt(t *testing.T) {
	v := newOverlay(t)
	t.Chdir(v.path)
	create(t, ".", "d/f", "\u00e9/f", `..\up/f`, ".. /f", "C:f", ".NODE-MOUNTS-CHANGES.JSONL", "\xff")
	for name, target := range map[string]string{
		"absolute": "/etc", "out": "..", "d/out": "../..", "d/up": "..", "through": "d/up/..", "windows": `..\x`,
		"D": ".", "E\u0301": ".", "d.": ".", "d/inside": "./../d/f",
	} {
		check(t, os.Symlink(target, name))
	}
	check(t, errors.Join(unix.Mkfifo("fifo", 0o600), writeAt("bomb", 1<<40, 1), os.Link("bomb", "bomb2"), writeAt("hole", 0, 1), os.Truncate("hole", 5)))
	v.save()
	members, notes := export(t, v.content())
	wantLines(t, members, "d/", "d/f d/f", "hole x0000", "\u00e9/", "\u00e9/f \u00e9/f", "\xff \xff", "d/inside ./../d/f", "d/up ..")
	if len(notes) != 15 {
		t.Errorf("the notes are %q", notes)
	}
	if err := view.ExportFile(t.Context(), io.Discard, v.content(), "bomb2"); !errors.Is(err, layer.ErrTooLarge) {
		t.Errorf("the export of a sparse file returned %v", err)
	}
}

// acl has the tag, permissions and ID of the items between the owner's and the mask.
func acl(mask, other int, items ...[3]int) []byte {
	b := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range append(append([][3]int{{0x01, 7}}, items...), [3]int{0x10, mask}, [3]int{0x20, other}) {
		b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, uint32(e[0]|e[1]<<16)), uint32(e[2]))
	}
	return b
}

func TestWhatTheOwnerCouldNotReadIsNeitherListedNorExported(t *testing.T) {
	const user, owningGroup, group = 0x02, 0x04, 0x08
	v := newOverlay(t, "closed/secret-deleted", "closed/secret-dir/f", "moved-in/f")
	v.owner = grant.Owner{UID: 1234, GID: 567}
	t.Chdir(v.path)
	create(t, ".", "closed/secret-link", "closed/secret-new", "group", "mine", "secret-acl", "secret-group", "secret-mask", "secret-mode", "shared")
	setACL := func(path string, value []byte) error { return unix.Setxattr(path, "system.posix_acl_access", value, 0) }
	check(t, errors.Join(os.Chmod("closed", 0o744), os.Remove("closed/secret-deleted"), os.Link("closed/secret-link", "link"),
		os.Rename("closed/secret-dir", "moved-out"), os.Rename("moved-in", "closed/secret-name"),
		os.Chmod("secret-mode", 0o640), os.Chown("mine", 1234, 0), os.Chmod("mine", 0o400), os.Chown("secret-group", 0, 567), os.Chmod("secret-group", 0o604),
		setACL("secret-acl", acl(4, 4, [3]int{user, 0, 1234}, [3]int{owningGroup, 4})), setACL("secret-mask", acl(2, 4, [3]int{user, 4, 1234}, [3]int{owningGroup, 4})),
		setACL("shared", acl(4, 0, [3]int{user, 4, 1234}, [3]int{owningGroup, 0})), setACL("group", acl(4, 0, [3]int{owningGroup, 0}, [3]int{group, 4, 567}))))
	v.save()

	wantLines(t, diffLines(t, v.content()), "! ./", "A group", "A link", "A mine", "D moved-in/", "A moved-out/", "! moved-out/", "! ./", "! ./", "! ./", "! ./", "A shared")
	members, notes := export(t, v.content())
	wantLines(t, members, "group group", "link closed/secret-link", "mine mine", "moved-out/", "shared shared")
	if len(notes) != 7 || strings.Contains(strings.Join(notes, ""), "secret") {
		t.Errorf("the notes are %q", notes)
	}
	for path, want := range map[string]string{"link": "closed/secret-link", "shared": "shared", "closed/secret-link": "", "secret-acl": "", "moved-out": "", "missing": ""} {
		var content strings.Builder
		if err := view.ExportFile(t.Context(), &content, v.withBase(), path); content.String() != want || errors.Is(err, fs.ErrNotExist) != (want == "") {
			t.Errorf("%s has %q, %v", path, &content, err)
		}
	}
}

func TestAnExportOmitsWhatGitWouldRun(t *testing.T) {
	v := newOverlay(t, ".git/deleted")
	t.Chdir(v.path)
	create(t, ".", ".git/config", ".github/f", "GIT~1/config", "a/.Git./hooks/f", "b/.git", "b/.git::$INDEX_ALLOCATION/f")
	check(t, errors.Join(os.Remove(".git/deleted"), os.Link(".git/config", "link")))
	v.save()
	members, notes := export(t, v.content())
	wantLines(t, members, ".github/", ".github/f .github/f", "a/", "b/", "link .git/config")
	if len(notes) != 5 || strings.Count(strings.Join(notes, ""), string(layer.GitDirectory)) != 5 {
		t.Errorf("the notes are %q", notes)
	}
}

func TestSparseFilesAreComparedWithoutReadingTheirHoles(t *testing.T) {
	base := newDisk(t, "64M").Path() + "/base"
	create(t, base, "./")
	check(t, errors.Join(writeAt(base+"/same", 1<<40, 1), writeAt(base+"/changed", 1<<40, 1)))
	v := mountOverlay(t, newDisk(t, "64M"), "", base)
	f, err := os.OpenFile(v.path+"/same", os.O_WRONLY, 0)
	check(t, err)
	_, err = f.WriteAt([]byte{0}, 1<<39)
	check(t, errors.Join(err, f.Close(), writeAt(v.path+"/changed", 1<<39, 1)))
	v.save()
	wantLines(t, diffLines(t, v.content()), "M changed")
}

func TestAnExportHasTheWorkInTheBaseSnapshot(t *testing.T) {
	v := newOverlay(t, "deleted", "edited", "kept", "old/f")
	create(t, v.path, "new", "dropped", "closed/secret", "old/g")
	check(t, errors.Join(os.Remove(v.path+"/deleted"), os.WriteFile(v.path+"/edited", []byte("first"), 0)))
	v = v.copyOf(v.snapshot())
	v.owner = grant.Owner{UID: 1234, GID: 567}
	create(t, v.path, "later")
	check(t, errors.Join(os.Remove(v.path+"/dropped"), os.Rename(v.path+"/old", v.path+"/renamed"), os.Chmod(v.path+"/closed", 0o700)))
	v.save()

	wantLines(t, diffLines(t, v.content()), "! ./", "D deleted", "M edited", "A later", "A new", "R renamed/ old/", "A renamed/g")
	members, _ := export(t, v.content())
	wantLines(t, members, "edited first", "later later", "new new", "renamed/", "renamed/g old/g")
	for path, want := range map[string]string{
		"new": "new", "renamed/g": "old/g", "old/g": "", "dropped": "", "closed/secret": "", "kept": "kept", "deleted": "", "new/f": "", "renamed/../new": "", "": "",
	} {
		var content strings.Builder
		if err := view.ExportFile(t.Context(), &content, v.withBase(), path); content.String() != want || errors.Is(err, fs.ErrNotExist) != (want == "") {
			t.Errorf("%q has %q, %v", path, &content, err)
		}
	}
}

func TestAFurtherNameHasThePermissionsAndTheTypeOfItsFile(t *testing.T) {
	v := newOverlay(t)
	v.owner = grant.Owner{UID: 1234, GID: 567}
	t.Chdir(v.path)
	create(t, ".", "a-mode", "a-acl", "a-open")
	check(t, errors.Join(os.Chmod("a-mode", 0o600), unix.Setxattr("a-acl", "user.large", make([]byte, 500), 0),
		unix.Setxattr("a-acl", "system.posix_acl_access", acl(4, 4, [3]int{0x02, 0, 1234}, [3]int{0x04, 4}), 0),
		os.Symlink("/etc", "a-symlink"), unix.Mkfifo("a-fifo", 0o644)))
	for _, name := range []string{"mode", "acl", "open", "symlink", "fifo"} {
		check(t, os.Link("a-"+name, "b-"+name))
	}
	v.save()
	wantLines(t, diffLines(t, v.content()), "! ./", "A a-fifo", "! ./", "A a-open", "A a-symlink", "! ./", "A b-fifo", "! ./", "A b-open", "A b-symlink")
	members, _ := export(t, v.content())
	wantLines(t, members, "a-open a-open", "b-open a-open")
	for _, path := range []string{"b-mode", "b-acl", "b-symlink", "b-fifo"} {
		if err := view.ExportFile(t.Context(), io.Discard, v.content(), path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the export of %s returned %v", path, err)
		}
	}
}

func TestAHardLinkOfASnapshotKeepsItsContentWhenItsCopyRemovesItsFirstName(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "a", "b")
	check(t, errors.Join(os.Link(v.path+"/a", v.path+"/a2"), os.Link(v.path+"/b", v.path+"/b2")))
	v = v.copyOf(v.snapshot())
	check(t, errors.Join(os.Remove(v.path+"/a"), os.Remove(v.path+"/b")))
	v.save()
	merged, err := layer.Merge(t.Context(), v.chunks, layer.Content{Changes: v.saved, Snapshot: v.origin}, nil, nil)
	check(t, err)
	for _, content := range []layer.Content{v.content(), {Changes: layer.Tree{Chunks: v.chunks, Root: merged.Root}}, {Changes: v.snapshot()}} {
		members, notes := export(t, content)
		wantLines(t, append(members, notes...), "a2 a", "b2 b")
	}
}

func TestFilesThatARenameMovesBeyondTheLongestPathAreAnOmission(t *testing.T) {
	long := strings.Repeat(strings.Repeat("n", 255)+"/", 9)
	v := newOverlay(t)
	create(t, v.path, "a/"+long, "b/"+long)
	v = v.copyOf(v.snapshot())
	check(t, os.Rename(v.path+"/a", v.path+"/b/"+long+"a"))
	v.save()
	changes := diff(t, v.content())
	if last := changes[len(changes)-1]; last != (view.Change{Type: view.Omission, Path: "./", Reason: layer.PathTooLong}) {
		t.Errorf("the last change is %.40q", last)
	}
}
