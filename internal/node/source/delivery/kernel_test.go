package delivery_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

func TestMain(m *testing.M) {
	simnode.Main()
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wants(t testing.TB, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", what, err, want)
	}
}

// The user that folders are made for.
const userID, groupID = 1000, 100

// bench is a claim and a Pod's tree. The claim is a folder of a filesystem that
// has others beside it, as an NFS export may be: device numbers alone do not show
// what is outside.
type bench struct {
	fs    string // where all of the filesystem is mounted
	claim string // where the claim is mounted: the folder "shared" of fs
	at    string // where the tree is mounted
	tree  *beneath.Dir
	table *mnt.Kernel
	bind  *delivery.Bind
}

func newBench(t *testing.T) *bench {
	t.Helper()
	node, err := simnode.New(simnode.Options{})
	must(t, err)
	t.Cleanup(func() {
		if err := node.Close(); err != nil {
			t.Error(err)
		}
	})
	b := &bench{fs: node.SharedVolume, claim: filepath.Join(node.Dir, "shared"), at: filepath.Join(node.Root, "pod"), table: &mnt.Kernel{}}
	for _, dir := range []string{filepath.Join(b.fs, "shared"), filepath.Join(b.fs, "outside"), b.claim, b.at} {
		must(t, os.Mkdir(dir, 0o755))
	}
	must(t, unix.Mount(filepath.Join(b.fs, "shared"), b.claim, "", unix.MS_BIND, ""))
	on, err := beneath.OpenRoot(b.at)
	must(t, err)
	_, err = b.table.NewTree(on)
	on.Close()
	must(t, err)
	b.tree, err = beneath.OpenRoot(b.at)
	must(t, err)
	t.Cleanup(b.tree.Close)
	budget := &deadline.Budget{}
	const bound = 5 * time.Second
	b.bind = &delivery.Bind{
		Table: b.table, SharedVolume: b.claim, Timeout: bound,
		Budget: budget,
	}
	return b
}

// home is made on first use; folder must exist.
func home(t testing.TB, source string) plan.Mount   { return planned(t, grant.KindHome, source) }
func folder(t testing.TB, source string) plan.Mount { return planned(t, "", source) }

// planned is a writable grant of the source at "target", as the agent plans it.
func planned(t testing.TB, kind grant.Kind, source string) plan.Mount {
	t.Helper()
	set := grant.Set{Mounts: []grant.Mount{{Kind: kind, Source: source, Target: "target", Mode: grant.ReadWrite}}}
	p := plan.Build(set, plan.Policy{Owner: grant.Owner{UID: userID, GID: groupID}, EnabledKinds: map[grant.Kind]bool{kind: true}})
	if len(p.Mounts) != 1 {
		t.Fatalf("no plan: %+v", p)
	}
	return p.Mounts[0]
}

// inTree are the names in the tree.
func (b *bench) inTree(t testing.TB) []string {
	t.Helper()
	return namesIn(t, b.at)
}

func namesIn(t testing.TB, dir string) []string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	must(t, err)
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// place is what is mounted at the target.
func (b *bench) place(t testing.TB) mnt.DirInfo {
	t.Helper()
	dir, err := b.tree.Open("target")
	must(t, err)
	defer dir.Close()
	p, err := b.table.Stat(dir)
	must(t, err)
	return p
}

// mounted are the mounts in the tree.
func (b *bench) mounted(t testing.TB) []mnt.Mount {
	t.Helper()
	all, err := b.table.List()
	must(t, err)
	var in []mnt.Mount
	for _, m := range all {
		if filepath.Dir(m.Point) == b.at {
			in = append(in, m)
		}
	}
	return in
}

// deliver makes a mount, and attaches it at the target as the agent does.
func (b *bench) deliver(t testing.TB, mounter delivery.Mounter, m plan.Mount) (mnt.Record, error) {
	t.Helper()
	made, err := mounter.Mount(t.Context(), delivery.Grant{Mount: m, Pod: plan.Ref{UID: "pod"}})
	if err != nil {
		return mnt.Record{}, err
	}
	defer made.Close()
	must(t, b.tree.Mkdir("target", 0o555))
	on, err := b.tree.OpenTarget("target")
	must(t, err)
	defer on.Close()
	return b.table.Attach(made.Detached, on)
}

// undo takes off what deliver has attached.
func (b *bench) undo(t testing.TB) {
	t.Helper()
	must(t, mnt.RetryWhileBusy(t.Context(), func() error { return b.table.Unmount(b.tree, "target", false) }))
	must(t, b.tree.Rmdir("target"))
}

func TestAHomeFolderIsCreatedForItsUserAndBound(t *testing.T) {
	b := newBench(t)
	rec, err := b.deliver(t, b.bind, home(t, "users/ada"))
	must(t, err)
	var st unix.Stat_t
	must(t, unix.Stat(filepath.Join(b.fs, "shared/users/ada"), &st))
	if st.Uid != userID || st.Gid != groupID || rec.Root != "/shared/users/ada" || rec.Inode != st.Ino {
		t.Errorf("of %d:%d, recorded as %+v", st.Uid, st.Gid, rec)
	}
	if ms := b.mounted(t); len(ms) != 1 || !rec.Matches(ms[0]) || ms[0].Flags != mnt.NoSUID|mnt.NoDev|mnt.NoExec || ms[0].Master != 0 {
		t.Errorf("mounted: %+v", ms)
	}
	b.undo(t)
}

func TestARefusedSourceIsNotCreatedAndHasAReason(t *testing.T) {
	b := newBench(t)
	shared := filepath.Join(b.fs, "shared")
	must(t, os.WriteFile(filepath.Join(shared, "file"), nil, 0o644))
	must(t, os.Symlink(filepath.Join(b.fs, "outside"), filepath.Join(shared, "link")))
	for source, want := range map[string]struct {
		err  error
		code grant.Code
	}{
		"missing":  {unix.ENOENT, grant.CodeMountFailed},
		"file":     {unix.ENOTDIR, grant.CodeInvalidSource},
		"link":     {beneath.ErrEscapes, grant.CodeInvalidSource},
		"link/sub": {beneath.ErrEscapes, grant.CodeInvalidSource},
	} {
		for _, m := range []plan.Mount{folder(t, source), home(t, source)} {
			if m.CreatesSource() && source == "missing" {
				continue
			}
			_, err := b.deliver(t, b.bind, m)
			if wants(t, source, err, want.err); err == nil {
				continue
			}
			if code, text := delivery.Explain(err); code != want.code || text == "" {
				t.Errorf("%s is explained as %s: %s", source, code, text)
			}
		}
	}
	if in := namesIn(t, filepath.Join(b.fs, "outside")); len(in) != 0 {
		t.Errorf("outside has %v", in)
	}
}

func TestNothingIsCreatedIfTheClaimIsNotMounted(t *testing.T) {
	b := newBench(t)
	must(t, unix.Unmount(b.claim, 0))
	wants(t, "a bare folder", b.bind.CheckNode(t.Context(), nil), delivery.ErrVolumeMissing)
	_, err := b.deliver(t, b.bind, home(t, "users/ada"))
	wants(t, "a home on a bare folder", err, delivery.ErrVolumeMissing)
	must(t, os.Remove(b.claim)) // it is empty
	wants(t, "no folder", b.bind.CheckNode(t.Context(), nil), delivery.ErrVolumeMissing)
	must(t, os.Mkdir(b.claim, 0o755))
	must(t, unix.Mount(filepath.Join(b.fs, "shared"), b.claim, "", unix.MS_BIND, ""))
	must(t, b.bind.CheckNode(t.Context(), nil))
}
