// Package demo shows Node Mounts on one machine without a cluster. It starts a simulated node in
// private namespaces, the agent, an in-memory Kubernetes API and a running sandbox, then grants and
// revokes mounts and reports what the sandbox sees.
package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// ErrFailed is returned when one of the demo's checks fails.
var ErrFailed = cmdline.CheckFailed(errors.New("a check of the demo failed"), "")

// ErrOutput is returned when the demo's output cannot be written.
var ErrOutput = errors.New("write the demo's output")

// Format is the demo's output format.
type Format string

// Output formats.
const (
	Text Format = "text"
	JSON Format = "json"
)

// Run runs the demo and writes its output to out. It first re-executes the binary in a new mount
// namespace.
func Run(ctx context.Context, out io.Writer, format Format) error {
	if err := simnode.Enter(); err != nil {
		if errors.Is(err, syscall.EPERM) {
			err = cmdline.WithHint(err, "run it as root, in a container with --privileged")
		}
		return err
	}
	// By default a write to a closed pipe kills the process (see os/signal), which would leave the
	// demo's directory behind.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	text := &printer{w: out}
	if format == JSON {
		text.w = io.Discard
	}
	text.line("Node Mounts, on a simulated node in private namespaces (Linux %s). Nothing outside them is changed.", telemetry.KernelRelease())
	text.line("A sandbox is running as uid 1000. Its directory %s is empty.", simnode.DefaultMountPath)
	if text.err != nil {
		return text.err
	}
	var log bytes.Buffer
	report, err := runScenario(ctx, text, &log)
	if err == nil && !report.OK {
		err = ErrFailed
	}
	if err != nil && ctx.Err() == nil && text.err == nil && log.Len() > 0 {
		fmt.Fprintf(os.Stderr, "--- agent log ---\n%s", log.String())
	}
	if format == JSON && ctx.Err() == nil {
		if werr := report.writeJSON(out); werr != nil {
			return errors.Join(err, outputError{werr})
		}
	}
	return err
}

// runScenario creates the node, runs the steps, and checks that nothing is left behind.
func runScenario(ctx context.Context, text *printer, log io.Writer) (Report, error) {
	report := Report{Kernel: telemetry.KernelRelease(), OK: true, Steps: []Step{}}
	before, err := mountPoints()
	if err != nil {
		return report, err
	}
	n, err := start(ctx, log)
	if err != nil {
		return report, err
	}
	err = n.runSteps(ctx, text, &report)
	err = errors.Join(err, n.Close())
	for _, s := range report.Steps {
		for _, c := range s.Checks {
			report.OK = report.OK && c.OK
		}
	}
	left, lerr := leftovers(before, n.sim.Dir)
	report.Left = left
	report.OK = report.OK && len(left) == 0
	if err == nil && lerr == nil {
		text.summary(report)
		err = text.err
	}
	return report, errors.Join(err, lerr)
}

// leftovers returns the mount points that are not in before, and dir if it still exists.
func leftovers(before map[string]bool, dir string) ([]string, error) {
	after, err := mountPoints()
	left := []string{}
	for p := range after {
		if !before[p] {
			left = append(left, p)
		}
	}
	if _, serr := os.Stat(dir); serr == nil {
		left = append(left, dir)
	}
	return left, err
}

func mountPoints() (map[string]bool, error) {
	mounts, err := (&mnt.Kernel{}).List()
	points := make(map[string]bool, len(mounts))
	for _, m := range mounts {
		points[m.Point] = true
	}
	return points, err
}

// createDataset puts a small dataset with an executable on the shared volume, as an administrator would.
func (n *node) createDataset() error {
	dir := filepath.Join(n.sim.SharedVolume, "datasets", "mnist")
	return errors.Join(
		os.MkdirAll(dir, 0o755),
		os.WriteFile(filepath.Join(dir, "README"), []byte("60,000 small pictures\n"), 0o644),
		os.WriteFile(filepath.Join(dir, "tool"), []byte("#!/bin/sh\n"), 0o755),
	)
}

var (
	home    = grant.Mount{Kind: grant.KindHome, Source: "home/users/ada", Target: "ada", Mode: grant.ReadWrite, AllowExec: true}
	data    = grant.Mount{Kind: grant.KindSharedFolder, Source: "datasets/mnist", Target: "mnist", Mode: grant.ReadOnly}
	escape  = grant.Mount{Kind: grant.KindSharedFolder, Source: "datasets/escape", Target: "escape", Mode: grant.ReadOnly}
	missing = grant.Mount{Kind: grant.KindSharedFolder, Source: "datasets/none", Target: "none", Mode: grant.ReadOnly}
)
