package bridgefs_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/datalayer/node-mounts/test/await"
)

// waitForName waits until a scan has shown the sandbox a new name.
func (c *chain) waitForName(t *testing.T, name string) {
	t.Helper()
	await.NoError(t, name+" is in the mount", func() error { _, err := os.Stat(filepath.Join(c.mount, name)); return err })
}

func TestWithoutAWatcherARepeatedGitStatusIsServedFromTheCache(t *testing.T) {
	c := start(t, 0, polling, manyCachedFiles)
	c.onLaptop(t, `for d in $(seq 10); do mkdir $d; for i in $(seq 30); do echo $i >$d/$i; done; done
		touch -d '1 minute ago' */*; git init -q; git add .; git commit -qm all`)
	c.waitForName(t, ".git")
	sh(t, c.mount, "git status --short")
	before := c.folder.Activity().Requests
	sh(t, c.mount, "git status --short")
	if requests := c.folder.Activity().Requests - before; requests > 100 {
		t.Errorf("the status of 300 files took %d requests", requests)
	}
}

func TestWithoutAWatcherContentIsRevalidatedAtOpen(t *testing.T) {
	t.Parallel()
	c := start(t, 0, polling, manyCachedFiles)
	c.onLaptop(t, "echo old >f")
	c.waitForName(t, "f")
	path := filepath.Join(c.laptop, "f")
	for i := range 40 {
		want := fmt.Sprintf("%0*d", 1+i*7%10*60_000, i) // grows and shrinks, within a block and beyond
		if i%4 == 0 {
			// Another file takes the name atomically. If a scan missed the name, it would be absent until the next scan.
			must(t, os.WriteFile(path+".new", nil, 0o644))
			must(t, os.Rename(path+".new", path))
		}
		must(t, os.WriteFile(path, []byte(want), 0o644))
		if i%3 == 0 {
			await.Expiry(racyPeriod) // old enough for its content to be cached
		}
		if got, err := os.ReadFile(filepath.Join(c.mount, "f")); err != nil || string(got) != want {
			t.Fatalf("version %d has %d bytes, and %d are read: %v", i, len(want), len(got), err)
		}
	}
}

func TestWithoutAWatcherTheLaptopsChangesAppearWithinTheBound(t *testing.T) {
	t.Parallel()
	c := start(t, 0, polling, manyCachedFiles)
	c.onLaptop(t, "mkdir -p kept moved/sub; echo a | tee kept/grown kept/removed kept/renamed moved/sub/f")
	c.waitForName(t, "kept")
	const list = "find . -printf '%p %s %m\n' | sort"
	sh(t, c.mount, list+"; touch kept/brief")
	// "brief" is in no scan, and only the mount has seen it.
	sh(t, c.laptop, `rm kept/brief kept/removed; echo b >>kept/grown; mv kept/renamed kept/new; mv moved elsewhere
		mkdir moved; touch moved/other elsewhere/sub/g; chmod 600 elsewhere/sub/f`)
	await.Expiry(pollDelay)
	if got, want := sh(t, c.mount, list), sh(t, c.laptop, list); got != want {
		t.Errorf("the sandbox has\n%swant\n%s", got, want)
	}
}

func TestWithoutAWatcherAFileThatTheLaptopJustCreatedCanBeAppendedTo(t *testing.T) {
	c := start(t, 0, polling, manyCachedFiles)
	sh(t, c.mount, "ls")
	sh(t, c.laptop, "echo one >log")
	sh(t, c.mount, "echo two >>log")
	if got := sh(t, c.laptop, "cat log"); got != "one\ntwo\n" {
		t.Errorf("the laptop has %q", got)
	}
}
