package assets_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// recipe counts its runs. It fails or kills its installer halfway, if the checkout has a file that says so.
const recipe = `#!/bin/sh -e
echo run >>runs
mkdir "$1"
echo "$@" >"$1/arguments"
[ ! -e fail ]
[ ! -e kill ] || { kill -9 $PPID; exit; }
touch "$1/complete"
`

const manifest = `
tool     ./recipe v1
wrapper  ./recipe @tool
product  ./recipe < PRODUCT
`

// checkout has the real installer, with its own manifest and an empty cache.
type checkout struct {
	*testing.T
	dir string
}

func newCheckout(t *testing.T) checkout {
	installer, err := os.ReadFile("../../tools/asset")
	if err != nil {
		t.Fatal(err)
	}
	c := checkout{t, t.TempDir()}
	c.write("tools/asset", string(installer))
	c.write("tools/assets.txt", manifest)
	c.write("recipe", recipe)
	c.write(".dockerignore", "*\n!cmd\n")
	c.write("cmd/main.go", "")
	return c
}

func (c checkout) write(name, text string) {
	path := filepath.Join(c.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		c.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
		c.Fatal(err)
	}
}

func (c checkout) try(name string) (string, error) {
	cmd := exec.Command("bash", c.dir+"/tools/asset", name)
	cmd.Env = append(os.Environ(), "XDG_CACHE_HOME="+c.dir+"/cache")
	out, err := cmd.Output()
	return strings.TrimSpace(string(out)), err
}

// install checks that an asset is complete, and that all recipes together have then run so often.
func (c checkout) install(name string, wantRuns int) {
	c.Helper()
	dir, err := c.try(name)
	if err == nil {
		_, err = os.Stat(dir + "/complete")
	}
	runs, _ := os.ReadFile(c.dir + "/runs")
	if got := strings.Count(string(runs), "\n"); err != nil || got != wantRuns {
		c.Errorf("%s: %d runs, want %d; error: %v", name, got, wantRuns, err)
	}
}

func TestConcurrentRequestsInstallOnce(t *testing.T) {
	c := newCheckout(t)
	var requests sync.WaitGroup
	for range 8 {
		requests.Go(func() { c.install("tool", 1) })
	}
	requests.Wait()
}

func TestAnInterruptedInstallationStartsAgain(t *testing.T) {
	for _, interruption := range []string{"fail", "kill"} {
		t.Run(interruption, func(t *testing.T) {
			c := newCheckout(t)
			c.write(interruption, "")
			if dir, err := c.try("wrapper"); err == nil || dir != "" {
				t.Fatalf("got %q, %v", dir, err)
			}
			if err := os.Remove(filepath.Join(c.dir, interruption)); err != nil {
				t.Fatal(err)
			}
			c.install("wrapper", 3)
		})
	}
}

func TestAnAssetIsInstalledAgainWhenItsPinOrRecipeChanges(t *testing.T) {
	c := newCheckout(t)
	c.install("wrapper", 2)
	c.write("tools/assets.txt", manifest+"other ./recipe\n")
	c.install("wrapper", 2)
	c.write("tools/assets.txt", strings.Replace(manifest, "v1", "v2", 1))
	c.install("wrapper", 4)
	c.write("recipe", recipe+"true\n")
	c.install("tool", 5)
}

func TestABuildFollowsItsSourcesButNotTheirTests(t *testing.T) {
	c := newCheckout(t)
	c.install("product", 1)
	c.write("cmd/main_test.go", "")
	c.install("product", 1)
	for i, name := range []string{"cmd/main.go", "cmd/new/new.go", "cmd/embedded.txt"} {
		c.write(name, "changed")
		c.install("product", 2+i)
	}
	if builds, _ := filepath.Glob(c.dir + "/bin/assets/product-*"); len(builds) != 3 {
		t.Errorf("got %q, want the last three builds", builds)
	}
}
