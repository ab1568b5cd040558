package bridge

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
	"golang.org/x/text/encoding/unicode"
)

// mountShare mounts a running share in a new directory.
func mountShare(t *testing.T, share *program) string {
	t.Helper()
	mount := t.TempDir()
	command := share.mountCommand()
	run(t, command[:strings.LastIndex(command, " ")+1]+mount).until("connected")
	t.Cleanup(func() { _ = unix.Unmount(mount, unix.MNT_DETACH) })
	return mount
}

func TestAShareIsReadOnlyUnlessTheUserAsks(t *testing.T) {
	at := relayAt(t)
	for flags, want := range map[string]error{"": syscall.EROFS, "--writable": nil} {
		mount := mountShare(t, run(t, "node-mounts share "+flags+" "+t.TempDir(), at, token))
		if err := os.WriteFile(filepath.Join(mount, "Makefile"), nil, 0o644); !errors.Is(err, want) {
			t.Errorf("with %q, a write returns %v, want %v", flags, err, want)
		}
	}
}

func TestExclusionsHideTheirFilesAsPeopleTypeAndSaveThem(t *testing.T) {
	home := t.TempDir()
	thesis := filepath.Join(home, "thesis")
	shellIn(t, home, "mkdir -p thesis/config; cd thesis; touch chapter .env absolute tilde completed config/windows quoted first last")
	saved, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String("first \r\n# keys\r\n.\\last\r\n")
	must(t, err)
	must(t, os.WriteFile(filepath.Join(home, "list"), []byte(saved), 0o644))

	flags := `--exclude ./.env --exclude ` + thesis + `/absolute --exclude=~/thesis/tilde --exclude thesis/completed ` +
		`--exclude 'config\windows' --exclude '"quoted"' --exclude-from list`
	mount := mountShare(t, run(t, "env -C "+home+" node-mounts share thesis "+flags, relayAt(t), token, "HOME="+home))
	var visible []string
	must(t, fs.WalkDir(os.DirFS(mount), ".", func(path string, _ fs.DirEntry, err error) error {
		visible = append(visible, path)
		return err
	}))
	if want := []string{".", "chapter", "config"}; !slices.Equal(visible, want) {
		t.Errorf("the sandbox sees %q, want %q", visible, want)
	}
}
