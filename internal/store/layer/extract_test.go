package layer_test

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// withStoredBase returns the last save of v, with its base stored too.
func withStoredBase(t *testing.T, v *overlay) layer.Content {
	t.Helper()
	base, err := upperdir.Save(t.Context(), v.chunks, upperdir.Stack{Upper: v.stack.Base}, upperdir.SaveOptions{})
	check(t, err)
	c := v.content()
	c.Base = &layer.Tree{Chunks: v.chunks, Root: base.Root}
	return c
}

// extracted returns a directory with the files of c, and the omitted paths. A tar must unpack to the same.
func extracted(t *testing.T, c layer.Content, o view.ExtractOptions) (dir string, omitted []string) {
	t.Helper()
	if o.MaxBytes == 0 {
		o.MaxBytes = 1 << 30
	}
	var archive bytes.Buffer
	check(t, view.Extract(t.Context(), view.ToTar(&archive), c, o))
	unpacked := t.TempDir()
	untar := exec.CommandContext(t.Context(), "tar", "xp", "--warning=no-timestamp", "-C", unpacked)
	untar.Stdin = &archive
	if out, err := untar.CombinedOutput(); err != nil {
		t.Fatalf("tar: %v: %s", err, out)
	}
	root, err := os.OpenRoot(t.TempDir())
	check(t, err)
	defer root.Close()
	o.Omitted = func(path string, _ layer.Reason) { omitted = append(omitted, path) }
	check(t, view.Extract(t.Context(), view.ToDirectory(root), c, o))
	shellIn(t, root.Name(), `list() { find . -mindepth 1 -printf '%p %M %n\n' | sort; }
		diff -r --no-dereference . `+unpacked+`; test "$(list)" = "$(cd `+unpacked+`; list)"`)
	slices.Sort(omitted)
	return root.Name(), omitted
}

func TestAnExtractionContainsNoRepository(t *testing.T) {
	const base = "git init -q --template=; echo a >a; git add a; git commit -qm a"
	const submodule = `git init -q --template= s; git -C s commit -q --allow-empty -m s; git add s 2>/dev/null; `
	for name, attack := range map[string]string{
		"settings":                   "settings .git/config",
		"a common directory":         "storage c; hook c/hooks/reference-transaction; echo ../c >.git/commondir",
		"a gitfile":                  "mv .git g; settings g/config; echo gitdir: g >.git",
		"a symlink for .git":         "mv .git g; settings g/config; ln -s g .git",
		"a nested repository":        submodule + "settings s/.git/config",
		"a submodule":                submodule + "mkdir .git/modules; mv s/.git .git/modules/s; echo gitdir: ../.git/modules/s >s/.git; settings .git/modules/s/config",
		"a repository without a dot": "headref sub; storage sub; settings sub/config",
		"a HEAD with a hard link":    "headref sub; storage sub; settings sub/config; ln sub/HEAD first",
	} {
		t.Run(name, func(t *testing.T) {
			c := withStoredBase(t, changedCopy(t, base, attack))
			if dir, _ := extracted(t, c, view.ExtractOptions{Verbatim: true}); !gitRunsTheSandboxsCode(t, dir) {
				t.Fatal("the attack fails even when nothing is omitted")
			}
			dir, _ := extracted(t, c, view.ExtractOptions{})
			shellIn(t, dir, `test -f a; for path in $(find .); do if git rev-parse --resolve-git-dir $path; then exit 1; fi; done`)
		})
	}
}

func TestAnExtractionIsHarmlessUnlessItIsVerbatim(t *testing.T) {
	v := newOverlay(t)
	t.Chdir(v.path)
	create(t, ".", "d/f", `..\up/f`, "C:f", "setuid", "closed/f", "\xff")
	for name, target := range map[string]string{"python": "/usr/bin/python3", "d/out": "../..", "d/up": "..", "through": "d/up/..", "D": "."} {
		check(t, os.Symlink(target, name))
	}
	check(t, errors.Join(unix.Mkfifo("fifo", 0o600), unix.Chmod("setuid", 0o6777), os.Chmod("closed", 0), os.Link(`..\up/f`, "link"), os.Link("link", "link2")))
	v.save()

	dir, omitted := extracted(t, v.content(), view.ExtractOptions{})
	wantLines(t, omitted, `..\up/`, "C:f", "D", "d/out", "fifo", "python", "through")
	shellIn(t, dir, `test "$(stat -c %a setuid closed | xargs)" = "755 700"; test link -ef link2; grep -q up link; test -L d/up; test -f closed/f`)

	dir, omitted = extracted(t, v.content(), view.ExtractOptions{Verbatim: true})
	wantLines(t, omitted, "fifo")
	shellIn(t, dir, `test $(stat -c %a setuid) = 777; diff -r --no-dereference -x fifo . `+v.path)
}

func TestAnExtractionStaysWithinItsSize(t *testing.T) {
	v := newOverlay(t)
	t.Chdir(v.path)
	check(t, errors.Join(writeAt("bomb", 1<<40, 1), os.Link("bomb", "bomb2"), writeAt("sparse", 1<<19, 1), writeAt("data", 0, 1<<19)))
	v.save()
	dir, omitted := extracted(t, v.content(), view.ExtractOptions{MaxBytes: 1 << 20})
	wantLines(t, omitted, "bomb", "bomb2")
	shellIn(t, dir, "cmp sparse "+v.path+"/sparse; test $(stat -c %b sparse) -lt 100")

	var out bytes.Buffer
	err := view.Extract(t.Context(), view.ToTar(&out), v.content(), view.ExtractOptions{MaxBytes: 1 << 19})
	if !errors.Is(err, layer.ErrTooLarge) || out.Len() > 0 {
		t.Errorf("the extraction has written %d bytes, and returned %v", out.Len(), err)
	}
}

func TestAnExtractionLeavesNothingOfADamagedFile(t *testing.T) {
	v := newOverlay(t, "large", "other")
	check(t, os.WriteFile(v.path+"/large", []byte(strings.Repeat("a", 1<<16)+"end"), 0o644))
	check(t, os.Link(v.path+"/large", v.path+"/link"))
	v.save()
	v.chunks.Delete(pack.Sum([]byte("end")))
	dir, omitted := extracted(t, withStoredBase(t, v), view.ExtractOptions{})
	wantLines(t, omitted, "large", "link")
	shellIn(t, dir, `test "$(ls)" = other`)
}

// A name that exists already simulates one that the filesystem takes for another.
func TestAnExtractionNeverWritesThroughAnExistingName(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "dir/f", "file", "other")
	v.save()
	outside := t.TempDir()
	root, err := os.OpenRoot(t.TempDir())
	check(t, err)
	defer root.Close()
	check(t, errors.Join(root.Symlink(outside, "dir"), root.Symlink(outside+"/f", "file")))
	var omitted []string
	o := view.ExtractOptions{Verbatim: true, MaxBytes: 1 << 20, Omitted: func(path string, _ layer.Reason) { omitted = append(omitted, path) }}
	check(t, view.Extract(t.Context(), view.ToDirectory(root), v.content(), o))
	wantLines(t, omitted, "dir/", "file")
	shellIn(t, root.Name(), `test -f other; test -z "$(ls `+outside+`)"`)
}
