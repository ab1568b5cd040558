package system_test

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/test/soak"
)

// hostileTree is content with which a user tries to exhaust the node agent or the workspace controller.
type hostileTree struct {
	name string
	// base holds the files of the workspace's Git repository.
	base map[string]string
	// create builds the tree in dir. It returns the paths of some files, each of which contains its own name.
	create func(t *testing.T, dir *os.Root) (samples []string)
	filter filterOutcome
}

// filterOutcome is what happens to a diff that applies the .gitignore files, which are those of the base.
type filterOutcome int

const (
	filterSucceeds filterOutcome = iota
	filterIsRefused
	filterTakesMinutes
)

func hostileTrees() []hostileTree {
	ordinary := map[string]string{".gitignore": "*.pyc\n[Bb]uild/\ndocs/**/*.html\n"}
	ignoring := func(rules string) map[string]string { return map[string]string{".gitignore": rules} }
	return []hostileTree{
		{"deep", map[string]string{strings.Repeat("d/", agentDescriptors) + "file": ""}, soak.Size(nested("directory", 500), nested("d", 20_050)), filterSucceeds},
		{"wide", ordinary, siblings("", soak.Size(300, 30_000)), filterSucceeds},
		{"many-links", ordinary, links(soak.Size(100, 5_000)), filterSucceeds},
		{"long-names", ordinary, nested(strings.Repeat("\xff\n*", 85), soak.Size(20, 2_000)), filterSucceeds},
		{"git-files", ordinary, gitFiles(soak.Size(3, 200)), filterSucceeds},
		{"brackets", ignoring("*[" + strings.Repeat("[:", 500_000) + "x]\n"), siblings(strings.Repeat("a", 249), 1), filterIsRefused},
		{"double-stars", ignoring(strings.Repeat("**/"+strings.Repeat("*/", 120)+"x*\n", 4_000)), nested("d", soak.Size(50, 250)), filterIsRefused},
		{"many-patterns", ignoring(strings.Repeat("*"+strings.Repeat("?", 60)+"x*\n", 15_000)), siblings(strings.Repeat("a", 249), 250), filterTakesMinutes},
	}[:soak.Size(6, 8)] // the last ones keep a core busy
}

func writeSample(t *testing.T, dir *os.Root, name string) {
	t.Helper()
	must(t, dir.WriteFile(name, []byte(name), 0o644))
}

// nested creates a chain of directories. Some of them contain files that a walk visits before and after it descends.
func nested(name string, depth int) func(*testing.T, *os.Root) []string {
	return func(t *testing.T, top *os.Root) (samples []string) {
		const maxSamplePath = 2_000 // longer paths are not extracted
		dir, err := top.OpenRoot(".")
		must(t, err)
		for level := range depth {
			if level%50 == 5 && level*len(name+"/") < maxSamplePath {
				for _, file := range []string{"before", "later"} {
					writeSample(t, dir, file)
					samples = append(samples, path.Join(strings.Repeat(name+"/", level), file))
				}
			}
			must(t, dir.Mkdir(name, 0o755))
			below, err := dir.OpenRoot(name)
			must(t, err)
			must(t, dir.Close())
			dir = below
		}
		must(t, dir.Close())
		return samples
	}
}

// siblings creates files whose names are a prefix and six digits.
func siblings(prefix string, count int) func(*testing.T, *os.Root) []string {
	return func(t *testing.T, dir *os.Root) (samples []string) {
		for i := range count {
			samples = append(samples, fmt.Sprintf("%s%06d", prefix, i))
			writeSample(t, dir, samples[i])
		}
		return samples
	}
}

// links creates hard links to one file, and symlinks that form a loop.
func links(count int) func(*testing.T, *os.Root) []string {
	return func(t *testing.T, dir *os.Root) (samples []string) {
		writeSample(t, dir, "file")
		for i := range count {
			samples = append(samples, fmt.Sprint(i, "/file"))
			must(t, dir.Mkdir(fmt.Sprint(i), 0o755))
			must(t, dir.Link("file", samples[i]))
			must(t, dir.Symlink(fmt.Sprint("loop", (i+1)%count), fmt.Sprint("loop", i)))
		}
		return samples
	}
}

// gitFiles fills the workspace's .git, and those of nested repositories, with files that are costly to read.
func gitFiles(repositories int) func(*testing.T, *os.Root) []string {
	// Each entry of an index of version 4 repeats the name of the last one.
	entry := strings.Repeat("\x00", 63)
	index := "DIRC\x00\x00\x00\x04\xff\xff\xff\xff" + entry + strings.Repeat("n", 100_000) + "\x00" + strings.Repeat(entry+"\x00", 5_000)
	costly := "*[" + strings.Repeat("[:", 20_000) + "x] text\n"
	return func(t *testing.T, dir *os.Root) []string {
		tops := []string{filepath.Dir(dir.Name())}
		for i := range repositories {
			tops = append(tops, filepath.Join(dir.Name(), fmt.Sprint(i)))
		}
		for i, top := range tops {
			must(t, os.MkdirAll(top+"/.git/info", 0o755))
			for name, content := range map[string]string{
				".git/HEAD": "ref: HEAD", ".git/index": fmt.Sprint(index, i), ".git/config": strings.Repeat("[a]", 100_000),
				".git/info/exclude": costly, ".git/info/attributes": costly, ".gitattributes": `"" text`,
			} {
				must(t, os.WriteFile(filepath.Join(top, name), []byte(content), 0o644))
			}
		}
		must(t, os.Truncate(tops[1]+"/.git/index", 1<<40))
		writeSample(t, dir, "file")
		return []string{"file"}
	}
}
