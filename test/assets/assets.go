// Package assets gives a test the programs and images that it needs, by their names in tools/assets.txt. The first
// request installs or builds one, which can take minutes, so ask before a deadline starts.
package assets

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
)

// HostVariable is for a harness that runs tests without a network. It holds the PID of a process outside, in whose
// namespaces assets are installed.
const HostVariable = "NODE_MOUNTS_ASSETS_HOST"

var (
	// environment is from before any test has changed HOME or PATH.
	environment = os.Environ()
	// requests has a func() (string, error) for each name. A process keeps its builds even if a source changes.
	requests sync.Map
)

// Path returns an asset's directory, or a path in it.
func Path(t testing.TB, name string, elem ...string) string {
	t.Helper()
	dir, err := Install(name)
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, filepath.Join(elem...))
}

// Shell returns the words with which a shell runs a program of unpacked Debian packages, with their libraries.
func Shell(t testing.TB, name, program string) string {
	t.Helper()
	const format = "PYTHONHOME=%[1]s/usr LD_LIBRARY_PATH=$(echo %[1]s/lib/*-linux-gnu):$(echo %[1]s/usr/lib/*-linux-gnu) %[1]s/usr/bin/%[2]s"
	return fmt.Sprintf(format, Path(t, name), program)
}

// Install returns an asset's directory. It is for TestMain; tests call Path.
func Install(name string) (string, error) {
	request, _ := requests.LoadOrStore(name, sync.OnceValues(func() (string, error) { return install(name) }))
	return request.(func() (string, error))()
}

func install(name string) (string, error) {
	_, file, _, _ := runtime.Caller(0)
	root := filepath.Join(filepath.Dir(file), "../..")
	cmd := exec.Command(filepath.Join(root, "tools/asset"), name)
	if pid := os.Getenv(HostVariable); pid != "" {
		cmd = exec.Command("nsenter", append([]string{"--target", pid, "--net", "--mount", "--uts"}, cmd.Args...)...)
	}
	var messages bytes.Buffer
	cmd.Env, cmd.Stderr = environment, io.MultiWriter(os.Stderr, &messages)
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("installing the asset %s: %w\n%s", name, err, &messages)
	}
	dir := strings.TrimSuffix(string(out), "\n")
	dependOnInputs(root, dir)
	return dir, nil
}

// dependOnInputs makes `go test` discard a cached result when the asset would change. Go records the variables and the
// files that the test's own process looks at, so the results of these calls do not matter.
func dependOnInputs(root, dir string) {
	_ = os.Getenv("KUBEBUILDER_ASSETS")
	inputs, _ := os.ReadFile(filepath.Join(dir, ".inputs"))
	for _, input := range append(strings.Fields(string(inputs)), "tools/asset", "tools/assets.txt") {
		_, _ = os.Stat(filepath.Join(root, input))
		// A new source file changes only its directory.
		if strings.HasSuffix(input, ".go") {
			_, _ = os.Stat(filepath.Join(root, filepath.Dir(input)))
		}
	}
}
