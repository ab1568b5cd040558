package sandbox

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The kernel is the model: a plan must name the file that a command's write would open, or refuse the path.
func TestAPlanNamesTheFileThatACommandWouldWrite(t *testing.T) {
	accepted, refused := 0, 0
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		top, err := filepath.EvalSymlinks(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		// No path has enough ".." to leave the temporary directory.
		volume := filepath.Join(top, strings.Repeat("up/", 30))
		workdir := filepath.Join(volume, "a")
		randomPath := func() string {
			path := []string{"", "", workdir + "/", volume + "/"}[random.IntN(4)]
			for range 1 + random.IntN(3) {
				path += []string{"a", "b", "c", "..", "."}[random.IntN(5)] + "/"
			}
			return strings.TrimSuffix(path, "/")
		}
		if err := os.MkdirAll(filepath.Join(workdir, "a"), 0o755); err != nil {
			t.Fatal(err)
		}
		t.Chdir(workdir)
		for _, link := range []string{"b", "a/b", "a/c", "../b"} {
			if err := os.Symlink(randomPath(), link); err != nil {
				t.Fatal(err)
			}
		}
		for range 20 {
			path := randomPath()
			plan, planErr := filesCall{paths: []string{path}}.planInWorkdir(workdir, podAccount())
			opened := openedByWrite(t, path)
			switch isInside := strings.HasPrefix(opened, workdir+"/"); {
			case opened == "":
			case isInside && planErr == nil && plan.Paths[0] == opened:
				accepted++
			case !isInside && planErr != nil:
				refused++
			default:
				t.Errorf("seed %d: a write to %q opens %q, but the plan is %v, %v", seed, path, opened, plan.Paths, planErr)
			}
		}
	}
	if accepted < 50 || refused < 50 {
		t.Errorf("only %d paths were accepted, and %d refused", accepted, refused)
	}
}

// openedByWrite returns the file that a write to path creates, and deletes it. It returns "" if the write fails.
func openedByWrite(t *testing.T, path string) string {
	t.Helper()
	if os.WriteFile(path, nil, 0o644) != nil {
		return ""
	}
	cwd, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	if !filepath.IsAbs(path) {
		path = cwd + "/" + path
	}
	opened, err := filepath.EvalSymlinks(path)
	if err == nil {
		err = os.Remove(opened)
	}
	if err != nil {
		t.Fatal(err)
	}
	return opened
}
