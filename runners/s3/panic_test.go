package main

import (
	"context"
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/telemetry/fuselog"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// Where panicsVariable is set, the runner has no S3 client: every request that needs the server panics,
// while it has released the lock.
const panicsVariable = "NODE_MOUNTS_S3_TEST_PANICS"

func serveWithoutClient() error {
	o, err := parseFlags(os.Args[1:])
	if err != nil {
		return err
	}
	o.processes = newProcessResolver("", "")
	return serve(context.Background(), o, &objectstore.Store{}, fuselog.New(os.Stderr))
}

func TestAPanicInAHandlerIsLoggedAndFailsOnlyItsRequest(t *testing.T) {
	m := prepare(t, &server{Region: "eu-west-1", Endpoint: "http://" + refusingAddress(t)}, &endpoint{})
	m.command.Env = []string{panicsVariable + "=1"}
	must(t, m.command.Start()) // m.begin would fail the test for the panics
	defer func() { _ = m.command.Process.Kill() }()
	must(t, m.command.ExtraFiles[0].Close())
	for range 2 { // the second needs the lock
		if err := within(t, time.Minute, "mkdir", func() error { return os.Mkdir(m.path("a"), 0o755) }); !errors.Is(err, syscall.EIO) {
			t.Errorf("mkdir: %v", err)
		}
	}
	must(t, syscall.Unmount(m.dir, 0))
	must(t, m.command.Wait())
	if log := m.stderr.String(); strings.Count(log, "fuse: panic: ") < 2 || !strings.Contains(log, "(*filesystem).Lookup") {
		t.Errorf("the log is %q", log)
	}
}
