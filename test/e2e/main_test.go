// Package e2e_test tests the image, the chart and the clients on real Kubernetes nodes. `make e2e` runs the
// tests in parallel.
package e2e_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/textlog"
)

// agentImage is the name under which tools/assets.txt builds the image.
const agentImage = "ghcr.io/datalayer/node-mounts:dev"

func TestMain(m *testing.M) {
	if from := os.Getenv(serveEnv); from != "" {
		os.Exit(serve(from, os.Getenv(serveAtEnv)))
	}
	os.Exit(node.Main(equipped, m.Run))
}

// equipped installs the assets of every node before the tests' timeout starts.
func equipped() error {
	for _, name := range []string{"kubernetes", "cni", "runc", "runtimes", "helm", "test-images", "image"} {
		if _, err := assets.Install(name); err != nil {
			return err
		}
	}
	return nil
}

// installed returns a path in one of the assets of equipped.
func installed(name string, elem ...string) string {
	dir, err := assets.Install(name)
	if err != nil {
		panic(err)
	}
	return filepath.Join(dir, filepath.Join(elem...))
}

func agentArchive() string { return installed("image", "image-"+runtime.GOARCH+".tar") }

func rootArchive() string { return installed("image", "root-image-"+runtime.GOARCH+".tar") }

// imageCommands returns the directory with the commands as the image has them.
func imageCommands() string { return installed("image", "linux-"+runtime.GOARCH) }

// importImage gives a node a large image.
func importImage(t *testing.T, n *node.Node, archive string) {
	t.Helper()
	must(t, n.Import(within(t, 5*time.Minute), archive))
}

// importAgent gives the node the agent's image, which takes seconds, and returns
// the image's name.
func importAgent(t *testing.T, n *node.Node) string {
	t.Helper()
	must(t, n.Import(within(t, 2*time.Minute), agentArchive()))
	return agentImage
}

// startNode starts a node that ends with the test. change may be nil. Only one is
// there at a time: tests that call this do not run in parallel, their subtests may.
func startNode(t *testing.T, change func(*node.Options)) *node.Node {
	t.Helper()
	images, err := filepath.Glob(installed("test-images", "*.tar"))
	must(t, err)
	o := node.Options{
		Dir: t.TempDir(), Assets: installed("kubernetes"), Runtimes: installed("runtimes"),
		Runc: installed("runc"), Debs: installed("cni"), Images: images,
	}
	if change != nil {
		change(&o)
	}
	start := time.Now()
	n, err := node.Start(within(t, 2*time.Minute), o)
	must(t, err)
	t.Logf("the node is Ready after %s", time.Since(start).Round(10*time.Millisecond))
	stopAfter(t, n)
	return n
}

// stopAfter stops a node at the end of the test.
func stopAfter(t *testing.T, n *node.Node) {
	t.Cleanup(func() {
		textlog.FailOnCrash(t, n.ContainerLogs("supervisor")) // the filesystem processes log through it
		if t.Failed() {
			t.Logf("the logs of %s:\n%s", n.Name(), n.Tail(40))
			keepLogs(t, n)
		}
		if err := n.Stop(); err != nil {
			t.Errorf("stopping the node: %v", err)
		}
	})
}

// keepLogs copies a node's logs to those of tools/count. gotestsum takes the event of t.ArtifactDir for the end of the
// test, and would drop its output.
func keepLogs(t *testing.T, n *node.Node) {
	logs := os.Getenv("NODE_MOUNTS_LOGS")
	if logs == "" {
		return
	}
	dir := filepath.Join(logs, "nodes", t.Name(), n.Name())
	if err := errors.Join(os.RemoveAll(dir), n.CopyLogs(dir)); err != nil {
		t.Logf("keeping the whole logs: %v", err)
	}
}

// within is a context of the test that ends after d.
func within(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
