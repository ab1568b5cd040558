package share

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/relay"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// listener mounts a folder, lists all in it, and returns what hears of changes.
func listener(t *testing.T, f *Folder) *conn.Link {
	t.Helper()
	r, err := relay.New(relay.Settings{Key: []byte("the key"), AdminToken: "admin", Log: slog.New(slog.DiscardHandler)})
	must(t, err)
	server := httptest.NewServer(r)
	t.Cleanup(server.Close)
	t.Cleanup(r.Close)
	b, err := admin.Client{URL: server.URL, Token: "admin"}.Make(t.Context(), admin.Wanted{Folder: "thesis"})
	must(t, err)
	go func() {
		_ = f.Run(t.Context(), func(ctx context.Context) (*conn.Link, error) {
			return conn.Dial(ctx, nil, b.RelayURL, b.ClientToken, conn.Client)
		})
	}()
	l, err := conn.Dial(t.Context(), nil, b.RelayURL, b.MountToken, conn.Mount)
	must(t, err)
	t.Cleanup(l.Close)
	for i, q := range []wire.Request{{Operation: wire.Hello, Offset: wire.Version, Text: "m"}, {Operation: wire.List, Size: 100}} {
		must(t, l.Send(wire.Message{Sort: wire.Requests, Number: uint64(i), Body: q.Encode(nil)}))
		_, err := l.Receive()
		must(t, err)
	}
	return l
}

// hear returns where names lead by the news, up to those of a name.
func hear(t *testing.T, l *conn.Link, last string) map[string]wire.Kind {
	t.Helper()
	heard := map[string]wire.Kind{}
	for {
		m, err := l.Receive()
		must(t, err)
		var news wire.News
		must(t, news.Decode(m.Body))
		for _, n := range news.Notices {
			heard[n.Name] = n.Attributes.Kind
		}
		if _, ok := heard[last]; ok {
			return heard
		}
	}
}

func TestNoNewsTellOfWhatIsExcluded(t *testing.T) {
	s, dir := excluding(t, "*.key\nbuild/\nout/", "build", "old", "gone/", "folder/")
	l := listener(t, s.folder)
	in := func(name string) string { return filepath.Join(dir, name) }
	must(t, os.WriteFile(in("a.key"), nil, 0o644))
	must(t, os.Rename(in("old"), in("b.key")))
	must(t, os.Remove(in("build")))
	must(t, os.Mkdir(in("build"), 0o755))
	must(t, os.Mkdir(in("folder/out"), 0o755))
	must(t, os.Rename(in("gone"), filepath.Join(t.TempDir(), "gone")))
	must(t, os.WriteFile(in("last"), nil, 0o644))

	heard := hear(t, l, "last")
	for name, want := range map[string]wire.Kind{"old": 0, "build": 0, "gone": 0, "last": wire.File} {
		if is, ok := heard[name]; !ok || is != want {
			t.Errorf("%s is told to be %d: %t, want %d", name, is, ok, want)
		}
	}
	for _, name := range []string{"a.key", "b.key", "out"} {
		if _, ok := heard[name]; ok {
			t.Errorf("%s is told", name)
		}
	}
}

// Its owner moves a folder to where mounts may not look.
func TestNoNewsComeFromAFolderThatWasMovedAway(t *testing.T) {
	for where, to := range map[string]string{"beside": t.TempDir(), "excluded": ""} {
		t.Run(where, func(t *testing.T) {
			s, dir := excluding(t, "secret/", "secret/", "folder/", "other/")
			if to == "" {
				to = filepath.Join(dir, "secret")
			}
			l := listener(t, s.folder)
			must(t, os.Rename(filepath.Join(dir, "folder"), filepath.Join(to, "folder")))
			hear(t, l, "folder")
			must(t, os.WriteFile(filepath.Join(to, "folder/plan"), nil, 0o644))
			must(t, os.WriteFile(filepath.Join(dir, "other/last"), nil, 0o644))
			if _, ok := hear(t, l, "last")["plan"]; ok {
				t.Error("it is told what happens there")
			}
		})
	}
}

// Each folder that is watched is held open, and a system lets a program have some thousand files open.
func TestFilesCanBeOpenedWhereThereAreVeryManyFolders(t *testing.T) {
	dir := t.TempDir()
	for i := range 300 {
		must(t, os.Mkdir(filepath.Join(dir, strconv.Itoa(i)), 0o755))
	}
	must(t, os.WriteFile(filepath.Join(dir, "299/file"), nil, 0o644))
	var most unix.Rlimit
	must(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &most))
	must(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 200, Max: most.Max}))
	t.Cleanup(func() { must(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &most)) })
	s := &session{folder: open(t, dir, false), files: map[uint64]*os.File{}}
	var err error
	s.watcher, err = newWatcher()
	must(t, err)
	t.Cleanup(s.watcher.close)
	must(t, s.do(&wire.Request{Operation: wire.List, Size: 1000}, &wire.Reply{}))
	must(t, s.opens("299/file"))
}

// Programs look at a folder after each change in it: the answer has it, so that they need not ask.
func TestWhoChangesAFolderIsToldWhatItIsNow(t *testing.T) {
	s, _ := excluding(t, "", "file", "folder/")
	for _, q := range []wire.Request{
		{Operation: wire.Create, Name: "new"},
		{Operation: wire.Mkdir, Name: "dir"},
		{Operation: wire.Symlink, Name: "link", Text: "file"},
		{Operation: wire.Link, At: at("file"), NewName: "file2"},
		{Operation: wire.Rename, Name: "file", To: at("folder"), NewName: "moved"},
		{Operation: wire.Remove, Name: "new"},
		{Operation: wire.Rmdir, Name: "dir"},
	} {
		var is wire.Reply
		must(t, s.do(&q, &wire.Reply{}))
		in := q.At
		if q.NewName != "" {
			in = q.To
		}
		must(t, s.do(&wire.Request{Operation: wire.Stat, At: in}, &is))
		if told := s.changed(&q); told.Kind != wire.Folder || told != is.Attributes {
			t.Errorf("%+v: told %+v, and it is %+v", q, told, is.Attributes)
		}
	}
	if told := s.changed(&wire.Request{Operation: wire.Stat, At: at("file2")}); told.Kind != 0 {
		t.Errorf("nothing was changed, and told is %+v", told)
	}
}
