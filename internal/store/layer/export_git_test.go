package layer_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	viewdiff "github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// gitPrelude defines what the scripts of these tests are made of. The sandbox's code creates the file $RAN.
const gitPrelude = `
export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_SYSTEM=/dev/null
export GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@example.org GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@example.org
headref() { mkdir -p "$1"; echo 'ref: refs/heads/main' >"$1/HEAD"; }
storage() { mkdir -p "$1/objects" "$1/refs"; }
settings() { printf '[core]\nrepositoryformatversion=0\nworktree=.\nfsmonitor=touch $RAN\n' >"$1"; }
hook() { mkdir -p "$(dirname "$1")"; printf '#!/bin/sh\ntouch $RAN\n' >"$1"; chmod +x "$1"; }
fixture() { git init -q --template= --bare "$1"; }
`

// useGit runs everyday commands in each directory.
const useGit = `for dir in $(find "$PWD" -type d ! -name '??' ! -name info ! -name pack ! -name heads ! -name tags); do
	cd "$dir" || continue
	git status || true
	git update-ref refs/tags/tag $(git hash-object -w /dev/null) || true
	git rebase --continue || true
done`

func shellIn(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", `cd "$0"`+gitPrelude+script, dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// changedCopy runs one script in a base and another in its writable copy, and saves that.
func changedCopy(t *testing.T, base, sandbox string) *overlay {
	t.Helper()
	dir := t.TempDir()
	shellIn(t, dir, base)
	v := mountOverlay(t, newDisk(t, "64M"), "", dir)
	shellIn(t, v.path, sandbox)
	v.save()
	return v
}

// applyExport follows docs/reference/workspaces.md. It returns the unpacked tar, and a copy of the base with the changes.
func applyExport(t *testing.T, v *overlay, withGit bool) (unpacked, applied string, omissions int) {
	t.Helper()
	var archive bytes.Buffer
	omissions, err := view.Export(t.Context(), &archive, v.content(), withGit)
	check(t, err)
	unpacked, applied, aside := t.TempDir(), t.TempDir(), t.TempDir()
	check(t, os.WriteFile(aside+"/tar", archive.Bytes(), 0o600))
	shellIn(t, unpacked, "tar xf "+aside+"/tar; touch "+view.ChangesFile+"; mv "+view.ChangesFile+" "+aside+"/changes")
	shellIn(t, applied, "cp -a "+v.stack.Base.Path()+"/. .")

	lines, err := os.ReadFile(aside + "/changes")
	check(t, err)
	var changes []view.Change
	for line := range bytes.Lines(lines) {
		var c view.Change
		check(t, json.Unmarshal(line, &c))
		changes = append(changes, c)
	}
	asidePath := func(c view.Change) string { return filepath.Join(aside, strings.ReplaceAll(c.From, "/", "_")) }
	for _, c := range slices.SortedFunc(slices.Values(changes), func(a, b view.Change) int { return cmp.Compare(len(b.From), len(a.From)) }) {
		if c.Type == view.Renamed {
			check(t, os.Rename(filepath.Join(applied, c.From), asidePath(c)))
		}
	}
	for _, c := range changes {
		path := filepath.Join(applied, c.Path)
		if c.Type == view.Deleted {
			check(t, os.RemoveAll(path))
		}
		if c.Type == view.Renamed {
			check(t, os.MkdirAll(filepath.Dir(path), 0o755))
			check(t, os.Rename(asidePath(c), path))
		}
	}
	shellIn(t, applied, "cp -a --remove-destination "+unpacked+"/. .")
	return unpacked, applied, omissions
}

// applyPatch returns a copy of the base with the patch of all changes.
func applyPatch(t *testing.T, v *overlay) (applied string) {
	t.Helper()
	saved := openView(t, v.withBase())
	var patch bytes.Buffer
	_, err := viewdiff.Patch(t.Context(), &patch, saved.Base(), saved, viewdiff.Everything)
	check(t, err)
	applied = t.TempDir()
	run(t, applied, nil, "cp", "-a", v.stack.Base.Path()+"/.", ".")
	run(t, applied, patch.Bytes(), "git", "apply", "--allow-empty")
	return applied
}

func gitRunsTheSandboxsCode(t *testing.T, dir string) bool {
	t.Helper()
	ran := t.TempDir() + "/ran"
	shellIn(t, dir, "export RAN="+ran+"\n"+useGit)
	_, err := os.Stat(ran)
	return !errors.Is(err, fs.ErrNotExist)
}

func TestGitRunsNoCodeOfTheSandboxInAnExportOrInItsBase(t *testing.T) {
	const withWorkTree = `git init -q --template= w; git -C w commit -q --allow-empty -m a; mv w/.git f; git -C f config core.worktree .`
	for name, attack := range map[string]struct{ base, sandbox string }{
		"a repository at the top":       {"", "headref .; storage .; settings config"},
		"a repository further down":     {"git init -q --template=", "headref a/b; storage a/b; settings a/b/config"},
		"HEAD is a symlink":             {"", "ln -s refs/heads/main HEAD; storage .; settings config"},
		"hard links":                    {"", "headref .; ln HEAD A; storage .; settings B; ln B config"},
		"files for objects and refs":    {"", "headref .; hook objects; hook refs; settings config"},
		"a common directory":            {"", "headref w; echo ../c >w/commondir; storage c; hook c/hooks/reference-transaction"},
		"the base lacks only HEAD":      {"storage f; hook f/hooks/reference-transaction", "printf %040d 1 >f/HEAD"},
		"the base has only HEAD":        {"headref f", "storage f; settings f/config"},
		"the base has HEAD and a hook":  {"headref f; storage c; hook c/hooks/reference-transaction", "echo ../c >f/commondir"},
		"settings for a fixture":        {"fixture f", "settings f/config"},
		"included settings":             {"fixture f", `hook h/reference-transaction; printf '[core]\nhooksPath=../h\n' >f/more; printf '\357\273\277 \r[x "]"][InClude]path=more\n' >f/config`},
		"settings after a long comment": {"fixture f", "settings s; { yes '#' | head -c 1100000; cat s; } >f/config"},
		"settings after a hole":         {"fixture f", "settings s; printf '#' >f/config; truncate -s 100000 f/config; { echo; cat s; } >>f/config"},
		"settings behind a symlink":     {"fixture f", "settings s; ln -sf ../s f/config"},
		"settings of a work tree":       {"fixture f; git -C f config extensions.worktreeConfig true; git -C f config core.bare false", "settings f/config.worktree"},
		"a hook for a fixture":          {"fixture f", "hook f/hooks/reference-transaction"},
		"hooks behind a symlink":        {"fixture f", "hook h/reference-transaction; ln -s ../h f/hooks"},
		"a directory renamed to hooks":  {"fixture f; hook h/reference-transaction", "mv h f/hooks"},
		"a renamed fixture":             {"fixture f", "mv f g; settings g/config"},
		"a renamed .git":                {"git init -q --template=", "mv .git g; settings g/config"},
		"the target of a gitfile":       {"git init -q --template= --separate-git-dir=g; echo gitdir: g >.git", "settings g/config"},
		"a rebase in progress": {withWorkTree, `cd f; mkdir rebase-merge; cd rebase-merge; git rev-parse HEAD | tee onto >orig-head
			echo detached HEAD >head-name; touch interactive; echo 'exec touch $RAN' >git-rebase-todo`},
	} {
		t.Run(name, func(t *testing.T) {
			v := changedCopy(t, attack.base, attack.sandbox)
			if _, applied, _ := applyExport(t, v, true); !gitRunsTheSandboxsCode(t, applied) {
				t.Fatal("the attack fails even when the export omits nothing")
			}
			unpacked, applied, omissions := applyExport(t, v, false)
			if gitRunsTheSandboxsCode(t, unpacked) {
				t.Error("Git ran the sandbox's code in the unpacked tar")
			}
			if gitRunsTheSandboxsCode(t, applied) {
				t.Error("Git ran the sandbox's code in the changed base")
			}
			if omissions == 0 {
				t.Error("no omission is reported")
			}
			if gitRunsTheSandboxsCode(t, applyPatch(t, v)) {
				t.Error("Git ran the sandbox's code in the patched base")
			}
		})
	}
}

// A user who copies with a plain cp, against the guide's advice, writes through the symlinks of the base.
func TestNoSymlinkOfAnExportLeadsACopyToGitsFiles(t *testing.T) {
	for _, target := range []string{".git/config", "f/config", "f/hooks/reference-transaction"} {
		t.Run(target, func(t *testing.T) {
			v := changedCopy(t, "git init -q --template=; fixture f; hook f/hooks/reference-transaction; echo '#!/bin/sh' >f/hooks/reference-transaction; touch a; ln -s a b",
				"rm a b; ln -s "+target+" a; case "+target+" in *config) settings b;; *) hook b;; esac")
			for _, withGit := range []bool{true, false} {
				unpacked, _, _ := applyExport(t, v, withGit)
				clone := t.TempDir()
				shellIn(t, clone, "cp -a "+v.stack.Base.Path()+"/. .; cp -a "+unpacked+"/* .")
				if ran := gitRunsTheSandboxsCode(t, clone); ran != withGit {
					t.Errorf("with Git's files: %v; Git ran the sandbox's code: %v", withGit, ran)
				}
			}
		})
	}
}

func TestGitsFilesAreOmittedInEverySpellingThatAFilesystemAccepts(t *testing.T) {
	paths := []string{
		"head", "HEAD. ", "HE\u200cAD", "HEAD\ufe0f", "HEAD::$DATA", "CONFIG", "con\ufb01g", "Config.Worktree", "CONFIG~1.WOR",
		"CommonDir", "COMMON~1", "CO12AB~1", "GIT~2", "Hooks./Pre-Commit", "hooks::$INDEX_ALLOCATION/pre-push", "hooks/pre-commit.exe",
		"hooks/PRE-CO~1", "REBASE~1", "sequencer/opts",
	}
	v := newOverlay(t)
	create(t, v.path, paths...)
	for _, path := range paths {
		check(t, os.WriteFile(v.path+"/"+path, []byte("ref: refs/heads/main\n[core]\n"), 0o644))
	}
	v.save()
	members, notes := export(t, v.content())
	wantLines(t, members, "Hooks./", "hooks/", "hooks::$INDEX_ALLOCATION/", "sequencer/")
	if len(notes) != len(paths) {
		t.Errorf("the notes are %q", notes)
	}
}

func TestAnOrdinaryProjectWithNamesOfGitIsExportedCompletely(t *testing.T) {
	v := changedCopy(t, "mkdir old; echo a | tee old/config HEAD >commondir", `rm commondir; mv old objects
		mkdir -p refs hooks/update bin ini yaml empty big a/config a/HEAD sequencer
		echo '<title>' >HEAD; echo port=80 >config; touch empty/config; ln -s refs/a link
		printf '[server]\nport=80\n[log]\nlevel=info\n[core-api]\n' >ini/config; echo 'tags: [core]' >yaml/config
		{ printf '\177ELF\n[core]\n'; yes | head -c 1100000; } >big/config
		for f in refs/a hooks/useUser.ts hooks/pre-commit.sh hooks/pre-install hooks/update/a bin/pre-commit bin/head sequencer/a photo~1.jpg; do hook $f; done`)
	_, applied, omissions := applyExport(t, v, false)
	if omissions != 0 {
		t.Errorf("%d paths are omitted", omissions)
	}
	shellIn(t, applied, "diff -r . "+v.path)
}

func TestTheListOfChangesNeitherTouchesGitNorLeadsOutside(t *testing.T) {
	v := changedCopy(t, `mkdir -p .git/refs a b sub/.git; touch 'x\y' a/f b/f .git/refs/f`,
		`mv .git/refs refs; mv a '..\up'; mv b .GIT; rm -r sub/.git 'x\y'`)
	_, notes := export(t, v.content())
	var got []string
	for _, note := range notes {
		var c view.Change
		check(t, json.Unmarshal([]byte(note), &c))
		got = append(got, string(c.Type)+" "+c.Path)
	}
	wantLines(t, got, `! ..\up/`, "! .GIT/", "! .git/", "! refs/", "! sub/.git/", `! x\y`)
}

// A newer Git may fail this test: add its sections to gitSections.
func TestEverySectionThatGitDocumentsMarksAFileAsItsSettings(t *testing.T) {
	v := changedCopy(t, "", `for section in $(git help --config | sed -n 's/^\([a-zA-Z0-9]*\)\..*/\1/p' | sort -u); do
		mkdir -p in-$section; echo "[$section]" >in-$section/config
	done`)
	members, _ := export(t, v.content())
	files := slices.DeleteFunc(members, func(member string) bool { return strings.HasSuffix(member, "/") })
	wantLines(t, files, "in-color/config [color]", "in-log/config [log]", "in-user/config [user]")
}
