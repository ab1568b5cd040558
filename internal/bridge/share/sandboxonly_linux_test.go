package share

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// A mount may ignore the reply to OpHello.
func TestSandboxOnlyDirectoriesAreHiddenFromEveryMount(t *testing.T) {
	const excludes = ".env\n!node_modules\n!node_modules/a\n!dist"
	s, dir := excluding(t, excludes, ".env", "node_modules/a", "web/node_modules/a", "web/dist/a", "dist/a", "#build/a", "empty/")
	must(t, os.Symlink("node_modules", filepath.Join(dir, "link")))
	must(t, s.folder.SandboxOnly([]string{"node_modules/", "./web//dist", "#build"}))
	var hello wire.Reply
	must(t, s.dispatch(&wire.Request{Operation: wire.OpHello}, &hello))
	if want := []string{"node_modules", "/web/dist", "#build"}; !slices.Equal(hello.SandboxOnly, want) {
		t.Errorf("the patterns are %q, want %q", hello.SandboxOnly, want)
	}
	for range 2 { // in either order
		must(t, s.dispatch(&wire.Request{Operation: wire.OpStat, At: at("dist/a")}, &wire.Reply{}))
		for _, path := range []string{".env", "node_modules", "node_modules/a", "web/node_modules/a", "web/dist/a", "#build/a", "link/a"} {
			if err := s.dispatch(&wire.Request{Operation: wire.OpStat, At: at(path)}, &wire.Reply{}); !errors.Is(err, syscall.ENOENT) {
				t.Errorf("stat %s: %v, want ENOENT", path, err)
			}
		}
		for _, req := range []wire.Request{
			{Operation: wire.OpMkdir, At: at("empty"), Name: "node_modules"},
			{Operation: wire.OpRename, Name: "web", NewName: "exposed"},
		} {
			if err := s.dispatch(&req, &wire.Reply{}); !errors.Is(err, syscall.EACCES) {
				t.Errorf("%+v: %v, want EACCES", req, err)
			}
		}
		must(t, s.folder.Exclude(excludes))
	}
}

func TestASandboxOnlyDirectoryMustBeALiteralPathInsideTheFolder(t *testing.T) {
	f := open(t, t.TempDir(), false)
	for _, dir := range []string{"", ".", "..", "/", "/home/ada/app/.venv", "a/../..", "*.egg-info", "a\n!.env", "a "} {
		if f.SandboxOnly([]string{dir}) == nil {
			t.Errorf("%q is accepted", dir)
		}
	}
}
