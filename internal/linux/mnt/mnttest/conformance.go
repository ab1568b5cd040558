package mnttest

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

type conformanceCase struct {
	name string
	run  func(t *testing.T, p *pod)
}

// RunConformance tests the behavior of a mount table that the agent relies on. It calls open to
// create a new fixture for each case.
func RunConformance(t *testing.T, open func(t *testing.T) Fixture) {
	for _, c := range slices.Concat(treeCases(), grantCases(), filesystemCases(), publishCases(), unmountCases()) {
		t.Run(c.name, func(t *testing.T) { c.run(t, newPod(t, open(t))) })
	}
}

func treeCases() []conformanceCase {
	return []conformanceCase{
		{"a tree is a tmpfs in its own peer group", treeHasItsOwnGroup},
		{"a tree is shared even if its parent mount is private", treeOnPrivate},
		{"Stat distinguishes a plain directory, a volume, a tree and a grant", statDistinguishesMounts},
		{"Children returns only direct child mounts", childrenAreDirect},
		{"a mount in the volume never propagates to the tree", treeReceivesNothing},
	}
}

func treeHasItsOwnGroup(t *testing.T, p *pod) {
	mounts := p.list(t)
	tree := one(t, mounts, p.inTree(""))
	equal(t, "filesystem", tree.FSType, "tmpfs")
	equal(t, "flags", tree.Flags, treeFlags)
	equal(t, "master", tree.Master, 0)
	if tree.Peer == 0 {
		t.Fatal("the tree is private: no grant would propagate from it")
	}
	for _, m := range mounts {
		if m.ID != tree.ID && m.Peer == tree.Peer {
			t.Errorf("%s is in the tree's peer group: every grant would appear there too", m.Point)
		}
	}
	matches(t, p.record, tree)
}

func treeOnPrivate(t *testing.T, p *pod) {
	p.source(t, "private/tree")
	private := path.Join(p.Claim(), "private")
	p.Mount(t, private)
	p.MakePrivate(t, private)
	noErr(t, os.MkdirAll(path.Join(private, "tree"), 0o755)) // in the filesystem just mounted
	_, err := p.table.NewTree(openRoot(t, path.Join(private, "tree")))
	noErr(t, err)
	mounts := p.list(t)
	equal(t, "peer group beneath", one(t, mounts, private).Peer, 0)
	if one(t, mounts, path.Join(private, "tree")).Peer == 0 {
		t.Error("the tree is private: no grant would propagate from it")
	}
}

func childrenAreDirect(t *testing.T, p *pod) {
	children := func(dir string) []mnt.Mount {
		t.Helper()
		got, err := p.table.Children(openRoot(t, dir))
		noErr(t, err)
		return got
	}
	equal(t, "mounts in an empty tree", len(children(p.inTree(""))), 0)
	p.publish(t)
	p.source(t, "deep")
	p.source(t, "deep/nested")
	p.Mount(t, path.Join(p.Claim(), "deep/nested"))
	p.grant(t, "deep", "bob", rw)
	p.grant(t, sourceDir, "alice", rw|mnt.ReadOnly)
	mounts := p.list(t)
	same := func(what string, got []mnt.Mount, points ...string) {
		t.Helper()
		var want []mnt.Mount
		for _, point := range points {
			m := one(t, mounts, point)
			m.FSType, m.Source = "", ""
			want = append(want, m)
		}
		byPoint := func(x, y mnt.Mount) int { return strings.Compare(x.Point, y.Point) }
		slices.SortFunc(got, byPoint)
		if !slices.Equal(got, want) {
			t.Errorf("%s: %+v, want %+v", what, got, want)
		}
	}
	same("in the tree", children(p.inTree("")), p.inTree("alice"), p.inTree("bob"))
	same("in a grant with another mount", children(p.inTree("bob")), p.inTree("bob/nested"))
	equal(t, "mounts in a plain grant", len(children(p.inTree("alice"))), 0)
	same("in the publication", children(p.Volume()), p.inVolume("alice"), p.inVolume("bob"))
}

func statDistinguishesMounts(t *testing.T, p *pod) {
	plain, volume := openRoot(t, p.Root()), openRoot(t, p.Volume())
	rec := p.grant(t, sourceDir, "alice", rw)
	source, err := p.claim.Open(sourceDir)
	noErr(t, err)
	t.Cleanup(source.Close)
	granted, err := p.tree.Open("alice")
	noErr(t, err)
	t.Cleanup(granted.Close)

	info := func(d *beneath.Dir) mnt.DirInfo {
		got, err := p.table.Stat(d)
		noErr(t, err)
		return got
	}
	for _, c := range []struct {
		what      string
		dir       *beneath.Dir
		mountRoot bool
	}{{"plain", plain, false}, {"source", source, false}, {"volume", volume, true}, {"tree", p.tree, true}, {"grant", granted, true}} {
		equal(t, c.what+" is a mount's root", info(c.dir).MountRoot, c.mountRoot)
	}
	for _, d := range []*beneath.Dir{volume, p.tree} {
		memory, err := p.table.IsTmpfs(d)
		noErr(t, err)
		equal(t, d.Path()+" is a tmpfs", memory, true)
	}
	equal(t, "id of the tree", info(p.tree).ID, p.record.ID)
	equal(t, "id of the grant", info(granted).ID, rec.ID)
	equal(t, "device of the grant", info(granted).Dev, info(source).Dev)
	if root := info(granted).Root; root != "" { // Linux 6.8
		equal(t, "root of the grant", root, rec.Root)
	}
	equal(t, "inode of the grant", info(granted).Inode, info(source).Inode)
	if info(source).ID == info(granted).ID && rec.ID != 0 {
		t.Error("the grant has the id of the mount it was copied from")
	}
}

func treeReceivesNothing(t *testing.T, p *pod) {
	// The first grant is copied with the publication; the second propagates into it.
	p.source(t, "home/before/sub")
	p.grant(t, "home/before", "before", rw)
	p.publish(t)
	p.source(t, "home/after/sub")
	p.grant(t, "home/after", "after", rw)
	for _, name := range []string{"before", "after"} {
		sub := path.Join(name, "sub")
		if _, err := os.Stat(p.inVolume(sub)); err != nil {
			noErr(t, os.MkdirAll(p.inVolume(sub), 0o755)) // the in-memory table shows no directory contents
		}
		p.Mount(t, p.inVolume(sub))
		mounts := p.list(t)
		one(t, mounts, p.inVolume(sub))
		equal(t, "mounts that reached the tree", len(at(mounts, p.inTree(sub))), 0)
		equal(t, "mounts that reached the claim", len(at(mounts, path.Join(p.Claim(), "home", sub))), 0)
	}
}

func grantCases() []conformanceCase {
	return []conformanceCase{
		{"a grant appears once in the tree, once in the volume and once in a running container", grantAppearsOnce},
		{"a container started before the grant receives it with its flags, also on nested mounts", flagsPropagate},
		{"a grant never loses a flag that its source has", flagsAreOnlySet},
		{"a later mount below the source does not propagate into the grant", sourceIsCutOff},
		{"a second mount on an occupied target is rejected", occupiedTarget},
		{"a grant can be mounted in a subdirectory of the tree", deepTarget},
		{"a record matches the listed mount for any directory name", recordsMatch},
		{"a grant is recognized by inode after its source is renamed", renamedSource},
		{"unmounting one of ten grants leaves the others mounted", manyGrants},
		{"grants can be mounted and unmounted concurrently", concurrentGrants},
	}
}

func grantAppearsOnce(t *testing.T, p *pod) {
	c := p.Container(t)
	p.publish(t)
	rec := p.grant(t, sourceDir, "alice", rw)
	p.checkCounts(t, c, "alice", 1, 1, 1)
	matches(t, rec, one(t, p.list(t), p.inTree("alice")))
	matches(t, rec, one(t, p.list(t), p.inVolume("alice")))
	matches(t, rec, one(t, c.Mounts(t), p.inside("alice")))
}

func flagsPropagate(t *testing.T, p *pod) {
	c := p.Container(t)
	p.publish(t)
	p.Mount(t, p.source(t, sourceDir+"/nested"))
	const all = rw | mnt.ReadOnly | mnt.NoExec
	for _, g := range []struct {
		target string
		flags  mnt.Flags
		want   mnt.Flags
	}{{"none", 0, rw}, {"ro", mnt.ReadOnly, rw | mnt.ReadOnly}, {"noexec", mnt.NoExec, rw | mnt.NoExec}, {"all", all, all}} {
		rec := p.grant(t, sourceDir, g.target, g.flags)
		equal(t, "flags in the record", rec.Flags, g.want)
		for _, point := range []string{p.inside(g.target), p.inside(g.target + "/nested")} {
			equal(t, "flags of "+point, one(t, c.Mounts(t), point).Flags, g.want)
		}
		equal(t, "flags in the tree", one(t, p.list(t), p.inTree(g.target)).Flags, g.want)
	}
}

func flagsAreOnlySet(t *testing.T, p *pod) {
	c := p.Container(t)
	p.publish(t)
	// Use a grant as the source, because it already has flags.
	p.grant(t, sourceDir, "first", mnt.ReadOnly|mnt.NoExec)
	src, err := p.tree.Open("first")
	noErr(t, err)
	defer src.Close()
	noErr(t, p.tree.Mkdir("second", 0o755))
	on, err := p.tree.OpenTarget("second")
	noErr(t, err)
	defer on.Close()
	_, err = Bind(p.table, src, on, 0)
	noErr(t, err)
	equal(t, "flags", one(t, c.Mounts(t), p.inside("second")).Flags, rw|mnt.ReadOnly|mnt.NoExec)
}

func sourceIsCutOff(t *testing.T, p *pod) {
	c := p.Container(t)
	p.publish(t)
	sub := p.source(t, sourceDir+"/sub")
	p.grant(t, sourceDir, "alice", mnt.ReadOnly)
	p.Mount(t, sub)
	one(t, p.list(t), sub)
	p.checkCounts(t, c, "alice/sub", 0, 0, 0)
}

func occupiedTarget(t *testing.T, p *pod) {
	p.grant(t, sourceDir, "alice", rw)
	_, err := p.tryGrant(t, sourceDir, "alice", mnt.ReadOnly)
	isErr(t, err, beneath.ErrMounted)
	one(t, p.list(t), p.inTree("alice"))
}

func deepTarget(t *testing.T, p *pod) {
	c := p.Container(t)
	p.publish(t)
	noErr(t, p.tree.Mkdir("models/nlp/bert", 0o755))
	p.grant(t, sourceDir, "models/nlp/bert", rw)
	m := one(t, p.list(t), p.inTree("models/nlp/bert"))
	equal(t, "path relative to the tree", m.RelativeTo(p.tree.Path()), "models/nlp/bert")
	one(t, c.Mounts(t), p.inside("models/nlp/bert"))
	noErr(t, p.table.Unmount(p.tree, "models/nlp/bert", false))
	noErr(t, p.tree.Rmdir("models/nlp/bert"))
	isErr(t, p.table.Unmount(p.tree, "models/nlp/bert", false), mnt.ErrNotMounted)
}

func recordsMatch(t *testing.T, p *pod) {
	c := p.Container(t)
	p.publish(t)
	names := []string{
		"plain", "sp ace", "tab\tbed", "new\nline", `back\slash`, `lit\040eral`, "hash#", "-", "ünï-日本-🗻",
		"\xff\xfe not text", `quo"te'`, strings.Repeat("x", 255), strings.Repeat("\n", 255),
	}
	for _, name := range names {
		rec := p.grant(t, "odd/"+name, "target", mnt.NoExec)
		m := one(t, p.list(t), p.inTree("target"))
		matches(t, rec, m)
		matches(t, rec, one(t, c.Mounts(t), p.inside("target")))
		equal(t, "device", rec.Dev, m.Dev)
		equal(t, "root", rec.Root, m.Root)
		equal(t, "last component of root", path.Base(rec.Root), name)
		noErr(t, p.table.Unmount(p.tree, "target", false))
	}
}

func renamedSource(t *testing.T, p *pod) {
	rec := p.grant(t, sourceDir, "alice", rw)
	other := p.grant(t, "home/bob", "bob", rw)
	full := path.Join(p.Claim(), sourceDir)
	noErr(t, os.Rename(full, full+".old"))
	granted, err := p.tree.Open("alice")
	noErr(t, err)
	defer granted.Close()
	info, err := p.table.Stat(granted)
	noErr(t, err)
	if !rec.IsMountedAt(info) || other.IsMountedAt(info) {
		t.Errorf("want %+v to be mounted at %+v, and not %+v", rec, info, other)
	}
	plain, err := p.claim.Open("home")
	noErr(t, err)
	defer plain.Close()
	info, err = p.table.Stat(plain)
	noErr(t, err)
	if rec.IsMountedAt(info) {
		t.Errorf("a plain directory %+v is mistaken for the grant", info)
	}
}

func manyGrants(t *testing.T, p *pod) {
	c := p.Container(t)
	p.publish(t)
	names := strings.Fields("a b c d e f g h i j")
	for _, n := range names {
		p.grant(t, "home/"+n, n, rw)
	}
	noErr(t, p.table.Unmount(p.tree, "e", false))
	for _, n := range names {
		want := 1
		if n == "e" {
			want = 0
		}
		p.checkCounts(t, c, n, want, want, want)
	}
}

func concurrentGrants(t *testing.T, p *pod) {
	const workers, rounds = 8, 20
	c := p.Container(t)
	p.publish(t)
	before := len(p.list(t))
	names := strings.Fields("a b c d e f g h")[:workers]
	for _, name := range names {
		p.source(t, "home/"+name)
		noErr(t, p.tree.Mkdir(name, 0o755))
	}
	var wg sync.WaitGroup
	errs := make([]error, workers)
	for i, name := range names {
		wg.Go(func() {
			for range rounds {
				if errs[i] == nil {
					errs[i] = p.grantAndRevoke("home/"+name, name)
				}
			}
		})
	}
	wg.Wait()
	noErr(t, errors.Join(errs...))
	equal(t, "mounts", len(p.list(t)), before)
	for _, name := range names {
		p.checkCounts(t, c, name, 0, 0, 0)
	}
}

// grantAndRevoke mounts a grant, checks that it is the mount at target, and unmounts it.
func (p *pod) grantAndRevoke(rel, target string) error {
	src, err := p.claim.Open(rel)
	if err != nil {
		return err
	}
	defer src.Close()
	on, err := p.tree.OpenTarget(target)
	if err != nil {
		return err
	}
	rec, err := Bind(p.table, src, on, 0)
	on.Close()
	if err != nil {
		return err
	}
	granted, err := p.tree.Open(target)
	if err != nil {
		return err
	}
	info, err := p.table.Stat(granted)
	granted.Close()
	if err != nil {
		return err
	}
	if !rec.IsMountedAt(info) || info.ID != rec.ID {
		return fmt.Errorf("%+v is mounted at %s, not %+v", info, target, rec)
	}
	return p.table.Unmount(p.tree, target, false)
}

// matches checks that rec matches m, and no longer does if the root, a flag or the device is
// changed.
func matches(t *testing.T, rec mnt.Record, m mnt.Mount) {
	t.Helper()
	if !rec.Matches(m) {
		t.Fatalf("record %+v does not match %+v", rec, m)
	}
	other := m
	other.Root += "x"
	weaker := m
	weaker.Flags &^= mnt.NoSUID
	elsewhere := m
	elsewhere.Dev.Minor++
	for _, wrong := range []mnt.Mount{other, weaker, elsewhere} {
		if rec.Matches(wrong) {
			t.Fatalf("record %+v matches %+v", rec, wrong)
		}
	}
}
