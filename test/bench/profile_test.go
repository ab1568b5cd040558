package bench

import (
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/test/await"
)

// profileEnv is what the paths of testdata/profile.go start with.
const profileEnv = "NODE_MOUNTS_BENCH_PROFILE"

var profilesDir = flag.String("profiles", "", "absolute path of a `directory` for CPU profiles of each restore of BenchmarkRestore")

// buildForProfiles is build, with a profiler if the flag -profiles is set.
func buildForProfiles(b *testing.B, program string) string {
	b.Helper()
	if *profilesDir == "" {
		return build(b, program)
	}
	must(b, os.MkdirAll(*profilesDir, 0o755))
	overlay := filepath.Join(b.TempDir(), "overlay.json")
	text, err := json.Marshal(map[string]map[string]string{"Replace": {"../../" + program + "/profile.go": "testdata/profile.go"}})
	must(b, err)
	must(b, os.WriteFile(overlay, text, 0o644))
	return build(b, program, "-overlay", overlay)
}

// nameProfiles applies to the programs that start from now on.
func nameProfiles(b *testing.B) {
	b.Setenv(profileEnv, filepath.Join(*profilesDir, strings.ReplaceAll(b.Name(), "/", "-")+"-"))
}

// profile records the node's programs during a task, if the flag -profiles is set. Each program records only once.
func (n storeNode) profile(task func()) {
	n.b.Helper()
	if *profilesDir == "" {
		task()
		return
	}
	programs := []*process{n.agent, n.proxy}
	pathOf := func(p *process) string { return os.Getenv(profileEnv) + filepath.Base(p.cmd.Path) + ".pprof" }
	for _, p := range programs {
		must(n.b, os.RemoveAll(pathOf(p)))
		must(n.b, p.cmd.Process.Signal(syscall.SIGUSR1))
	}
	task()
	for _, p := range programs {
		must(n.b, p.cmd.Process.Signal(syscall.SIGUSR1))
		await.Until(n.b, "the profile "+pathOf(p), func() bool {
			_, err := os.Stat(pathOf(p))
			return err == nil
		})
	}
}
