package delivery_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// addClaim mounts an extra claim and returns its mount point.
func (b *bench) addClaim(t *testing.T, name string) string {
	t.Helper()
	path := nodeview.SharedVolumePath(b.claim, name)
	must(t, os.MkdirAll(path, 0o755))
	must(t, unix.Mount(name, path, "tmpfs", 0, "mode=0755"))
	b.bind.ExtraVolumes = append(b.bind.ExtraVolumes, name)
	return path
}

// mountHome mounts a home folder, discards the mount, and returns its note.
func (b *bench) mountHome(t *testing.T, source string) (string, error) {
	t.Helper()
	m, err := b.bind.Mount(t.Context(), delivery.Grant{Mount: home(t, source), Pod: plan.Ref{UID: "pod"}})
	if err == nil {
		m.Close()
	}
	return m.Note, err
}

func (b *bench) checkNode(t *testing.T) error {
	t.Helper()
	table, err := b.table.List()
	must(t, err)
	return b.bind.CheckNode(t.Context(), table)
}

func TestTheFirstSegmentOfASourceSelectsItsClaim(t *testing.T) {
	b := newBench(t)
	shard := b.addClaim(t, "shard-2")
	must(t, b.checkNode(t))
	for _, source := range []string{"shard-2/users/adam", "shard-2/users/adan", "shard-22/x", "users/shard-2"} {
		if note, err := b.mountHome(t, source); err != nil || strings.Contains(note, "adam") {
			t.Errorf("%s: note %q, error %v", source, note, err)
		}
	}
	for dir, want := range map[string][]string{b.claim: {"shard-22", "users"}, shard: {"users"}, shard + "/users": {"adam", "adan"}} {
		if got := namesIn(t, dir); !slices.Equal(got, want) {
			t.Errorf("%s has %v, want %v", dir, got, want)
		}
	}
	must(t, os.Symlink(b.claim, filepath.Join(shard, "link")))
	for _, source := range []string{"shard-2", "shard-2/", "shard-2/link/users"} {
		_, err := b.mountHome(t, source)
		if err == nil {
			t.Fatalf("%s was mounted", source)
		}
		if code, text := delivery.Explain(err); code != grant.CodeInvalidSource {
			t.Errorf("%s: %s: %s", source, code, text)
		}
	}
}

func TestNothingIsCreatedIfAnExtraClaimIsNotMounted(t *testing.T) {
	b := newBench(t)
	shard := b.addClaim(t, "shard-2")
	must(t, unix.Unmount(shard, 0))
	err := b.checkNode(t)
	wants(t, "the node check", err, delivery.ErrVolumeMissing)
	if _, text := delivery.Explain(err); !strings.HasPrefix(text, "shared volume shard-2: ") {
		t.Errorf("the message does not name the claim: %s", text)
	}
	_, err = b.mountHome(t, "shard-2/users/ada")
	wants(t, "a home folder", err, delivery.ErrVolumeMissing)
	if created := append(namesIn(t, shard), namesIn(t, b.claim)...); len(created) > 0 {
		t.Errorf("created %v", created)
	}
	_, err = b.mountHome(t, "users/ada")
	must(t, err)
}

func TestAnExtraClaimDoesNotHideADirectoryOfTheFirst(t *testing.T) {
	b := newBench(t)
	shard, hidden := b.addClaim(t, "home"), filepath.Join(b.claim, "home")
	must(t, os.MkdirAll(hidden+"/users/ada", 0o755))
	wants(t, "the node check", b.checkNode(t), delivery.ErrVolumeAmbiguous)
	_, err := b.mountHome(t, "home/users/ada")
	wants(t, "a home folder", err, delivery.ErrVolumeAmbiguous)
	if created := namesIn(t, shard); len(created) > 0 {
		t.Errorf("created %v", created)
	}

	must(t, os.Rename(hidden, hidden+".old"))
	must(t, os.WriteFile(hidden, nil, 0o600))
	must(t, b.checkNode(t))
	_, err = b.mountHome(t, "home/users/ada")
	must(t, err)

	b.bind.ExtraVolumes = nil // the file keeps a removed name from being used on the first claim
	_, err = b.mountHome(t, "home/users/ada")
	wants(t, "a removed name", err, unix.ENOTDIR)
}

// hungClaim is a mount table on which Stat of one directory blocks until release is closed.
type hungClaim struct {
	mnt.Table
	path    string
	release chan struct{}
}

func (h hungClaim) Stat(dir *beneath.Dir) (mnt.DirInfo, error) {
	if dir.Path() == h.path {
		<-h.release
		return mnt.DirInfo{}, unix.EIO
	}
	return h.Table.Stat(dir)
}

func TestAHungClaimDoesNotBlockTheOthers(t *testing.T) {
	for _, c := range []struct{ hung, blocked, served string }{{"", "users/", "shard-2/users/ada"}, {"shard-2", "shard-2/users/", "users/ada"}} {
		b := newBench(t)
		b.addClaim(t, "shard-2")
		must(t, b.checkNode(t))
		table := hungClaim{b.table, nodeview.SharedVolumePath(b.claim, c.hung), make(chan struct{})}
		t.Cleanup(func() { close(table.release) })
		b.bind.Table, b.bind.Timeout = table, time.Millisecond
		for i := range 40 { // more than the thread budget of a filesystem
			_, err := b.mountHome(t, c.blocked+strings.Repeat("x", i+1))
			wants(t, "the hung claim", err, deadline.ErrHung)
		}
		b.bind.Timeout = time.Minute
		if _, err := b.mountHome(t, c.served); err != nil {
			t.Errorf("%s: %v", c.served, err)
		}
	}
}
