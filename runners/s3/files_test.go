package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

func mountBucket(t testing.TB, args ...string) (*server, *mount) {
	t.Helper()
	s := startServer(t)
	return s, start(t, s, startEndpoint(t, s.Credentials), args...)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestObjectsAreFiles(t *testing.T) {
	s := startServer(t)
	s.put("top", []byte("content"))
	s.put("a/b/deep", pattern(3<<20))
	m := start(t, s, startEndpoint(t, s.Credentials))
	if got := m.names(""); got != "a top" {
		t.Errorf("got %q", got)
	}
	m.wantContent("top", "content")
	info, err := os.Stat(m.path("a/b/deep"))
	must(t, err)
	stat := info.Sys().(*syscall.Stat_t)
	if info.Size() != 3<<20 || info.Mode() != 0o664 || stat.Uid != owner || stat.Gid != group {
		t.Errorf("got %d bytes, %v, %d:%d", info.Size(), info.Mode(), stat.Uid, stat.Gid)
	}
	onDisk, err := os.Stat(filepath.Join(s.dir, "a/b/deep"))
	must(t, err)
	if !info.ModTime().Equal(onDisk.ModTime().Truncate(1e9)) && !info.ModTime().Equal(onDisk.ModTime().Truncate(1e6)) {
		t.Errorf("got time %v, the server has %v", info.ModTime(), onDisk.ModTime())
	}
	if info, err = os.Stat(m.path("a")); err != nil || info.Mode() != os.ModeDir|0o775 {
		t.Errorf("got %v, %v", info, err)
	}
	f, err := os.Open(m.path("a/b/deep"))
	must(t, err)
	defer f.Close()
	all := pattern(3 << 20)
	for _, off := range []int{2 << 20, 0, 3<<20 - 10, 1<<20 + 7} {
		if err := readAt(f, all[off:min(off+70_000, len(all))], int64(off)); err != nil {
			t.Error(err)
		}
	}
	if _, err := os.Stat(m.path("missing")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v", err)
	}
}

// A page of a listing has a thousand names. The lookup of one name does not wait for all pages.
func TestADirectoryWithMoreNamesThanAPage(t *testing.T) {
	const files = 1500
	s := startServer(t)
	for i := range files {
		s.put(fmt.Sprintf("many/name-%04d", i), []byte("x"))
	}
	s.put("many/name", []byte("a file"))
	s.put("many/name.d/inside", []byte("in a folder"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	m.wantContent("many/name", "a file")
	m.wantContent("many/name.d/inside", "in a folder")
	m.wantContent(fmt.Sprintf("many/name-%04d", files-1), "x")
	for _, missing := range []string{"many/nam", "many/name-", "many/zz"} {
		if _, err := os.Stat(m.path(missing)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: got %v", missing, err)
		}
	}
	m.write("many/zz", "new")
	s.wantObject("many/zz", "new")
	must(t, os.Remove(m.path("many/name-0000")))
	if got, want := len(strings.Fields(m.names("many"))), files+2; got != want {
		t.Errorf("there are %d names, want %d", got, want)
	}
	m.wantContent("many/zz", "new")
	if err := os.Remove(m.path("many")); !errors.Is(err, syscall.ENOTEMPTY) {
		t.Errorf("rmdir: got %v", err)
	}
}

func TestWritesAreObjects(t *testing.T) {
	s, m := mountBucket(t)
	m.write("new", "one")
	if got := string(s.object("new")); got != "one" {
		t.Errorf("got %q", got)
	}
	m.write("new", "shorter? no: longer")
	if got := string(s.object("new")); got != "shorter? no: longer" {
		t.Errorf("overwritten: got %q", got)
	}
	f, err := os.OpenFile(m.path("new"), os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	_, err = io.WriteString(f, ", appended")
	must(t, err)
	must(t, f.Close())
	if got := string(s.object("new")); got != "shorter? no: longer, appended" {
		t.Errorf("appended: got %q", got)
	}
	f, err = os.OpenFile(m.path("new"), os.O_RDWR, 0)
	must(t, err)
	_, err = f.WriteAt([]byte("SHORTER"), 0)
	must(t, err)
	if err := readAt(f, []byte("SHORTER? no"), 0); err != nil {
		t.Error(err)
	}
	must(t, f.Truncate(12))
	must(t, f.Sync())
	if got := string(s.object("new")); got != "SHORTER? no:" {
		t.Errorf("after fsync: got %q", got)
	}
	must(t, f.Close())
	must(t, os.Truncate(m.path("new"), 3))
	if got := string(s.object("new")); got != "SHO" {
		t.Errorf("truncated: got %q", got)
	}
	m.wantContent("new", "SHO")
	m.write("empty", "")
	if got := s.object("empty"); len(got) != 0 {
		t.Errorf("got %q", got)
	}
	big := pattern(20 << 20)
	must(t, os.WriteFile(m.path("big"), big, 0o644))
	if !bytes.Equal(s.object("big"), big) {
		t.Error("20 MiB came out different")
	}
	must(t, os.Remove(m.path("new")))
	if s.has("new") {
		t.Error("it was removed")
	}
	if _, err := os.OpenFile(m.path("big"), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644); !errors.Is(err, os.ErrExist) {
		t.Errorf("O_EXCL: got %v", err)
	}
}

func TestEveryCloseUploads(t *testing.T) {
	s, m := mountBucket(t)
	a, err := os.OpenFile(m.path("shared"), os.O_CREATE|os.O_RDWR, 0o644)
	must(t, err)
	b, err := os.OpenFile(m.path("shared"), os.O_RDWR, 0)
	must(t, err)
	reader, err := os.Open(m.path("shared"))
	must(t, err)
	defer reader.Close()
	_, err = a.WriteAt([]byte("from a"), 0)
	must(t, err)
	must(t, a.Close())
	if got := string(s.object("shared")); got != "from a" {
		t.Errorf("while another has it open: got %q", got)
	}
	_, err = b.WriteAt([]byte("b wins"), 0)
	must(t, err)
	if err := readAt(reader, []byte("b wins"), 0); err != nil {
		t.Errorf("a reader of before: %v", err)
	}
	duplicate, err := syscall.Dup(int(b.Fd()))
	must(t, err)
	must(t, syscall.Close(duplicate))
	if got := string(s.object("shared")); got != "b wins" {
		t.Errorf("a duplicate was closed: got %q", got)
	}
	_, err = b.WriteAt([]byte("later!"), 0)
	must(t, err)
	must(t, b.Close())
	if got := string(s.object("shared")); got != "later!" {
		t.Errorf("written after a duplicate was closed: got %q", got)
	}
}

func TestARemovedFileStaysRemoved(t *testing.T) {
	s, m := mountBucket(t)
	f, err := os.OpenFile(m.path("gone"), os.O_CREATE|os.O_RDWR, 0o644)
	must(t, err)
	_, err = io.WriteString(f, "content")
	must(t, err)
	must(t, f.Sync())
	_, err = io.WriteString(f, ", more")
	must(t, err)
	must(t, os.Remove(m.path("gone")))
	_ = f.Close()
	if s.has("gone") {
		t.Error("closing it made it again")
	}
	m.write("gone", "again")
	if got := string(s.object("gone")); got != "again" {
		t.Errorf("made again: got %q", got)
	}
}

func TestDirectories(t *testing.T) {
	s, m := mountBucket(t)
	must(t, os.MkdirAll(m.path("one/two"), 0o755))
	if !s.has("one/two") {
		t.Error("a directory that was made is not in the bucket")
	}
	m.write("one/two/file", "content")
	if err := os.Remove(m.path("one/two")); !errors.Is(err, syscall.ENOTEMPTY) {
		t.Errorf("rmdir of a full directory: got %v", err)
	}
	must(t, os.Mkdir(m.path("one/hollow"), 0o755))
	must(t, os.RemoveAll(m.path("one/two")))
	must(t, os.Remove(m.path("one/hollow")))
	if got := m.names("one"); got != "" {
		t.Errorf("got %q", got)
	}
	must(t, os.Remove(m.path("one")))
	if s.has("one") {
		t.Error("the directory was removed")
	}
	m.write("file", "x")
	if err := os.Remove(m.path("file") + "/"); err == nil {
		t.Error("rmdir of a file")
	}
}

// Otherwise `mv one dir; mv two dir` would overwrite one with two, under the directory's name.
func TestADirectorySurvivesTheRemovalOfItsLastFile(t *testing.T) {
	s := startServer(t)
	for _, key := range []string{"removed/a", "moved/a", "deep/er/a"} {
		s.put(key, []byte("0\n"))
	}
	m := startWithShortTTL(t, s)
	must(t, m.shell("mkdir done; rm removed/a; mv moved/a done; rm -r deep/er"))
	await.Expiry(shortListingTTL + minKernelTTL)
	must(t, m.shell("for d in removed moved deep; do echo 1 >one; echo 2 >two; mv one $d; mv two $d; done"))
	for _, dir := range []string{"removed", "moved", "deep"} {
		if got := m.names(dir); got != "one two" {
			t.Errorf("%s has %q", dir, got)
		}
	}
	must(t, os.RemoveAll(m.path("deep")))
	if s.has("deep") {
		t.Error("the directory was removed")
	}
}

// Scripts that clean up remove what is older than some days.
func TestADirectoryOfNewFilesHasARecentMtime(t *testing.T) {
	s := startServer(t)
	s.put("results/new", []byte("0"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	must(t, m.shell("find . -mindepth 1 -type d -mtime +7 -exec rm -r {} +"))
	if !s.has("results/new") {
		t.Error("the directory was removed")
	}
}

func TestRenames(t *testing.T) {
	s, m := mountBucket(t)
	m.write("a", "from a")
	m.write("b", "from b")
	must(t, os.Rename(m.path("a"), m.path("b")))
	if got := string(s.object("b")); got != "from a" || s.has("a") {
		t.Errorf("got %q", got)
	}
	m.wantContent("b", "from a")
	if got := m.names(""); got != "b" {
		t.Errorf("got %q", got)
	}
	// As editors save: a new file that replaces the old one while that is open.
	old, err := os.Open(m.path("b"))
	must(t, err)
	defer old.Close()
	f, err := os.CreateTemp(m.path(""), "save-")
	must(t, err)
	_, err = io.WriteString(f, "saved")
	must(t, err)
	must(t, os.Rename(f.Name(), m.path("b")))
	must(t, f.Close())
	if got := string(s.object("b")); got != "saved" {
		t.Errorf("renamed before it was closed: got %q", got)
	}
	m.wantContent("b", "saved")

	must(t, os.MkdirAll(m.path("dir/sub/hollow"), 0o755))
	m.write("dir/sub/file", "deep")
	m.write("dir/top", "top")
	must(t, os.Rename(m.path("dir"), m.path("moved")))
	if string(s.object("moved/sub/file")) != "deep" || string(s.object("moved/top")) != "top" || !s.has("moved/sub/hollow") || s.has("dir") {
		t.Error("a directory was not moved whole")
	}
	m.wantContent("moved/sub/file", "deep")
	m.write("moved/sub/file", "changed")
	if got := string(s.object("moved/sub/file")); got != "changed" {
		t.Errorf("written after the move: got %q", got)
	}
	if err := os.Rename(m.path("moved"), m.path("b")); !errors.Is(err, syscall.ENOTDIR) {
		t.Errorf("a directory onto a file: got %v", err)
	}
}

func TestUnsupportedOperationsFail(t *testing.T) {
	_, m := mountBucket(t)
	m.write("file", "x")
	if err := os.Symlink("file", m.path("link")); !errors.Is(err, syscall.EPERM) {
		t.Errorf("symlink: %v", err)
	}
	if err := os.Link(m.path("file"), m.path("link")); !errors.Is(err, syscall.EPERM) {
		t.Errorf("link: %v", err)
	}
	if err := syscall.Mkfifo(m.path("fifo"), 0o644); !errors.Is(err, syscall.EPERM) {
		t.Errorf("mkfifo: %v", err)
	}
	if err := syscall.Setxattr(m.path("file"), "user.x", []byte("x"), 0); !errors.Is(err, syscall.EOPNOTSUPP) {
		t.Errorf("setxattr: %v", err)
	}
	if err := os.Chown(m.path("file"), 0, 0); !errors.Is(err, syscall.EPERM) {
		t.Errorf("chown: %v", err)
	}
	must(t, os.Chown(m.path("file"), owner, group))
	must(t, os.Chmod(m.path("file"), 0o600))
	before, err := os.Stat(m.path("file"))
	must(t, err)
	must(t, os.Chtimes(m.path("file"), before.ModTime().Add(-1e12), before.ModTime().Add(-1e12)))
	after, err := os.Stat(m.path("file"))
	must(t, err)
	if after.Mode() != 0o664 || !after.ModTime().Equal(before.ModTime()) {
		t.Errorf("got %v %v", after.Mode(), after.ModTime())
	}
	m.wantContent("file", "x")
}

//soak:also filesystems
func TestPrefixes(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.Credentials)
	prefixes := []string{"plain", "slash/", "a/b.c/d", "with space", "it's \"quoted\"", "100%41", "naïve/日本", "~tilde+plus&and", "..dots..", "-dash"}
	for _, i := range soak.Rand(t).Perm(len(oddNames))[:soak.Size(8, len(oddNames))] {
		name := oddNames[i]
		prefixes = append(prefixes, name, "in/"+name+"/"+name)
	}
	for _, prefix := range prefixes {
		t.Run(prefix, func(t *testing.T) {
			key := strings.Trim(prefix, "/")
			s.put(key+"/inside", []byte("in "+prefix))
			s.put(key+"-beside/outside", []byte("x"))
			m := start(t, s, e, "--prefix", prefix)
			m.wantContent("inside", "in "+prefix)
			if got := m.names(""); got != "inside" {
				t.Errorf("got %q", got)
			}
			m.write("made here", "x")
			must(t, os.Mkdir(m.path("é %2F"), 0o755))
			m.write("é %2F/it's", "y")
			if string(s.object(key+"/made here")) != "x" || string(s.object(key+"/é %2F/it's")) != "y" {
				t.Error("it was stored elsewhere")
			}
		})
	}
}

func TestMakeSeesChangesWithinOneSecond(t *testing.T) {
	_, m := mountBucket(t)
	for range 10 {
		must(t, m.shell("echo a >target; echo b >source; test source -nt target; touch target; test target -nt source"))
	}
}
