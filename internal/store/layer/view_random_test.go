package layer_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	viewdiff "github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/test/mutator"
	"github.com/datalayer/node-mounts/test/soak"
)

// turn is a checkpoint, or the base layers if its content has no changes.
type turn struct {
	content layer.Content
	files   tree
	shadow  string // a copy of the mount
}

func newTurn(t *testing.T, c layer.Content, mount string) turn {
	shadow := t.TempDir()
	run(t, shadow, nil, "cp", "-a", mount+"/.", ".")
	return turn{c, stored(readTree(t, mount), 0), shadow}
}

func (u turn) open(t *testing.T) *view.View {
	if !u.content.Changes.Root.IsZero() {
		return openView(t, u.content)
	}
	base, err := view.OpenLower(t.Context(), u.content, testBase())
	check(t, err)
	return base
}

func (u turn) onImage() turn {
	u.content.Base = nil
	return u
}

func run(t *testing.T, dir string, input []byte, args ...string) {
	t.Helper()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Stdin = dir, bytes.NewReader(input)
	cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "GIT_CEILING_DIRECTORIES="+filepath.Dir(dir))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", args[0], err, out)
	}
}

//soak:also workspaces
func TestRandomCheckpointsAreReadComparedAndPatchedLikeTheirShadows(t *testing.T) {
	// The seeds 1, 2 and 8 move directories of an image in ways that are hard to follow.
	seeds := []uint64{1, 2, 8}
	for seed := range soak.Size(uint64(0), 100) {
		seeds = append(seeds, 10+seed)
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := mutator.Mutator{Rand: rand.New(rand.NewPCG(seed, 1)), Root: t.TempDir()}
			for range 40 + seed%4*50 {
				m.Mutate()
			}
			v := mountOverlay(t, newDisk(t, "128M"), "", m.Root)
			first := newTurn(t, layer.Content{Base: v.withBase().Base}, m.Root)
			m.Scope = []mutator.Scope{mutator.Unprivileged, mutator.Privileged}[seed/2%2]
			for generation, saves := range []int{3, 3, 2} {
				switch generation {
				case 1:
					v = v.copyOf(v.snapshot())
				case 2:
					v = v.fork()
					first = newTurn(t, v.withBase(), v.path)
					wantView(t, first)
				}
				turns := []turn{first}
				for range saves {
					m.Root = v.path
					for range 1 + m.IntN(50) {
						m.Mutate()
					}
					v.save()
					latest := newTurn(t, v.withBase(), v.path)
					wantView(t, latest)
					for _, earlier := range turns {
						wantComparison(t, earlier, latest)
						wantComparison(t, latest, earlier)
					}
					pair := []turn{turns[m.IntN(len(turns))], latest}
					m.Shuffle(2, func(i, j int) { pair[i], pair[j] = pair[j], pair[i] })
					wantPatch(t, pair[0], pair[1])
					wantTar(t, pair[0], pair[1])
					turns = append(turns, latest)
				}
			}
		})
	}
}

func wantView(t *testing.T, u turn) {
	t.Helper()
	v := u.open(t)
	onImage := u.onImage().open(t)
	missing := maps.Clone(u.files)
	check(t, visitView(t.Context(), v.Root(), func(listed *view.Node) error {
		n, err := v.Lookup(t.Context(), listed.Path)
		check(t, err)
		path, content := n.Path, n.Target
		if n.IsDir() {
			path += "/"
		}
		if n.Mode.IsRegular() {
			sum := sha256.New()
			check(t, n.Read(t.Context(), sum))
			content = fmt.Sprintf("%.6x", sum.Sum(nil))
		}
		info, err := os.Lstat(u.shadow + "/" + n.Path)
		check(t, err)
		if want, exists := missing[path]; !exists || content != want.content || n.Mode != info.Mode() || listed.Mode != n.Mode {
			t.Fatalf("%q has %s and %q, want %s and %q", path, n.Mode, content, info.Mode(), want.content)
		}
		delete(missing, path)
		if _, err := onImage.Lookup(t.Context(), n.Path); !errors.Is(err, view.ErrNotStored) {
			check(t, err)
		}
		return nil
	}))
	wantLines(t, slices.Collect(maps.Keys(missing)))
}

func wantComparison(t *testing.T, from, to turn) {
	t.Helper()
	changes, err := compareViews(t, from.open(t), to.open(t))
	check(t, err)
	wantChanges(t, from.files, to.files, changes)
	isModified := func(c view.Change) bool { return c.Type == view.Modified }
	unmodified := applyChanges(t, from.files, to.files, slices.DeleteFunc(slices.Clone(changes), isModified))
	for _, c := range changes {
		before, after := unmodified[c.Path], to.files[c.Path]
		isRenamed := slices.ContainsFunc(changes, func(r view.Change) bool { return r.Type == view.Renamed && r.Path == c.Path })
		isSame := before.mode == after.mode && before.content == after.content
		if isModified(c) && isSame && !isRenamed {
			t.Fatalf("%q has not changed; the changes are %q", c.Path, changes)
		}
	}

	// On an image, only files beneath an omission may be missing.
	changes, err = compareViews(t, from.onImage().open(t), to.onImage().open(t))
	check(t, err)
	isOmission := func(c view.Change) bool { return c.Type == view.Omission }
	got := applyChanges(t, from.files, to.files, slices.DeleteFunc(slices.Clone(changes), isOmission))
	for _, path := range allPaths(got, to.files) {
		isOmitted := slices.ContainsFunc(changes, func(c view.Change) bool { return isOmission(c) && strings.HasPrefix(path, c.Path) })
		isRight := got[path].mode == to.files[path].mode && got[path].content == to.files[path].content
		mayBeMissing := isOmitted && got[path] == state{}
		if !isRight && !mayBeMissing {
			t.Fatalf("on an image, %q is %+v after the changes %q, want %+v", path, got[path], changes, to.files[path])
		}
	}
}

// checkout returns a copy of the shadow without what Git does not have.
func (u turn) checkout(t *testing.T) string {
	dir := t.TempDir()
	run(t, dir, nil, "sh", "-ec", `cp -a "$0"/. .; find . -mindepth 1 \( -type c -o -type d -empty \) -delete`, u.shadow)
	return dir
}

// parseChanges returns the lines of JSON that have this prefix.
func parseChanges(t *testing.T, text []byte, prefix string) (changes []view.Change) {
	for line := range bytes.Lines(text) {
		if !bytes.HasPrefix(line, []byte(prefix+"{")) {
			continue
		}
		var c struct {
			view.Change
			Raw []byte `json:"path_base64"`
		}
		check(t, json.Unmarshal(line[len(prefix):], &c))
		if c.Raw != nil {
			c.Path = string(c.Raw)
		}
		changes = append(changes, c.Change)
	}
	return changes
}

// wantApplied checks that each file in dir is that of to, unless it was omitted. That needs a symlink or a special
// file at its path, above it or beneath it.
func wantApplied(t *testing.T, dir string, from, to turn, notes []view.Change) {
	t.Helper()
	got := readTree(t, dir)
	isUnusual := func(path string) bool {
		for _, files := range []tree{from.files, to.files} {
			for other, s := range files {
				isRelated := strings.HasPrefix(path+"/", other+"/") || strings.HasPrefix(other, path+"/")
				if fileType := s.mode & unix.S_IFMT; isRelated && fileType != unix.S_IFREG && fileType != unix.S_IFDIR {
					return true
				}
			}
		}
		return false
	}
	for _, path := range allPaths(got, to.files) {
		const inGit = unix.S_IFMT | 0o100
		isRight := got[path].mode&inGit == to.files[path].mode&inGit && got[path].content == to.files[path].content
		if isRight || strings.HasSuffix(path, "/") {
			continue
		}
		isOmitted := slices.ContainsFunc(notes, func(c view.Change) bool { return c.Type == view.Omission && c.Path == path })
		if !isOmitted || !isUnusual(path) {
			t.Fatalf("%q is %+v, want %+v; the notes are %q", path, got[path], to.files[path], notes)
		}
	}
}

func wantPatch(t *testing.T, from, to turn) {
	t.Helper()
	var patch bytes.Buffer
	summary, err := viewdiff.Patch(t.Context(), &patch, from.open(t), to.open(t), viewdiff.WithoutIgnored)
	check(t, err)
	notes := parseChanges(t, patch.Bytes(), "# ")
	if len(notes) != summary.Omissions {
		t.Fatalf("%d omissions were counted, and %d listed", summary.Omissions, len(notes))
	}
	dir := from.checkout(t)
	// Before Git replaces a symlink with a directory, it looks the new files up through the symlink. If that loops or is
	// too long, it refuses any patch, so such a symlink is deleted in a step of its own.
	apply := []string{"git", "apply", "--allow-empty"}
	for path := range from.files {
		_, err := os.Lstat(dir + "/" + path + "/file")
		isBroken := errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENAMETOOLONG)
		if _, becomesDir := to.files[path+"/"]; isBroken && becomesDir {
			run(t, dir, patch.Bytes(), "git", "apply", "--include="+path)
			apply = append(apply, "--exclude="+path)
		}
	}
	run(t, dir, patch.Bytes(), apply...)
	wantApplied(t, dir, from, to, notes)
}

func wantTar(t *testing.T, from, to turn) {
	t.Helper()
	var archive bytes.Buffer
	_, err := view.ExportSince(t.Context(), &archive, from.open(t), to.open(t), false)
	check(t, err)
	unpacked := t.TempDir()
	run(t, unpacked, archive.Bytes(), "tar", "x")
	list, err := os.ReadFile(unpacked + "/" + view.ChangesFile)
	if !errors.Is(err, fs.ErrNotExist) {
		check(t, errors.Join(err, os.Remove(unpacked+"/"+view.ChangesFile)))
	}
	dir := from.checkout(t)
	notes := parseChanges(t, list, "")
	for _, c := range notes {
		if c.Type == view.Deleted {
			check(t, os.RemoveAll(dir+"/"+strings.TrimSuffix(c.Path, "/")))
		}
	}
	run(t, dir, nil, "cp", "-a", "--remove-destination", unpacked+"/.", ".")
	wantApplied(t, dir, from, to, notes)
}
