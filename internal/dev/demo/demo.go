// Package demo runs the main job on one machine without a cluster: a node in
// namespaces of its own, the agent, a Kubernetes API in memory, and a sandbox
// that is already running when folders are granted to it. Everything it says is
// seen from inside the sandbox.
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

// ErrFailed is returned when something that was shown did not go as it must.
var ErrFailed = cmdline.CheckFailed(errors.New("the demo saw something that must not happen"), "")

// ErrOutput is returned when the demo's output cannot be written.
var ErrOutput = errors.New("write the demo's output")

// Format is how the demo reports.
type Format string

// The formats.
const (
	Text Format = "text"
	JSON Format = "json"
)

// Run shows the whole story on out. It first executes the program again, in a mount
// namespace of its own.
func Run(ctx context.Context, out io.Writer, format Format) error {
	if err := simnode.Enter(); err != nil {
		if errors.Is(err, syscall.EPERM) {
			err = cmdline.WithHint(err, "run it as root, in a container with --privileged")
		}
		return err
	}
	// A write to a pipe that nobody reads would end the program where it is
	// (os/signal, SIGPIPE), and leave the demo's folder behind.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	text := &printer{w: out}
	if format == JSON {
		text.w = io.Discard
	}
	text.line("Node Mounts, on one node in namespaces of its own (Linux %s): no cluster, nothing outside is touched.", telemetry.KernelRelease())
	text.line("A sandbox is running as uid 1000. Its folder %s is empty.", simnode.DefaultMountPath)
	if text.err != nil {
		return text.err
	}
	var log bytes.Buffer
	report, err := runScenario(ctx, text, &log)
	if err == nil && !report.OK {
		err = ErrFailed
	}
	if err != nil && ctx.Err() == nil && text.err == nil && log.Len() > 0 {
		fmt.Fprintf(os.Stderr, "--- what the agent logged ---\n%s", log.String())
	}
	if format == JSON && ctx.Err() == nil {
		if werr := report.writeJSON(out); werr != nil {
			return errors.Join(err, outputError{werr})
		}
	}
	return err
}

// runScenario makes the node, goes through the story, and looks at what is left.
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

// leftovers are the mounts that were not there before, and the demo's folder.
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

// createDataset puts a small dataset on the claim, with a program in it, as an
// administrator would.
func (n *node) createDataset() error {
	dir := filepath.Join(n.sim.Claim, "datasets", "mnist")
	return errors.Join(
		os.MkdirAll(dir, 0o755),
		os.WriteFile(filepath.Join(dir, "README"), []byte("60,000 small pictures\n"), 0o644),
		os.WriteFile(filepath.Join(dir, "tool"), []byte("#!/bin/sh\n"), 0o755),
	)
}

var (
	home    = grant.Mount{Kind: grant.KindFiles, Source: "home/users/ada", Target: "ada", Mode: grant.ReadWrite, AllowExec: true}
	data    = grant.Mount{Kind: grant.KindSharedFolder, Source: "datasets/mnist", Target: "mnist", Mode: grant.ReadOnly}
	escape  = grant.Mount{Kind: grant.KindSharedFolder, Source: "datasets/escape", Target: "escape", Mode: grant.ReadOnly}
	missing = grant.Mount{Kind: grant.KindSharedFolder, Source: "datasets/none", Target: "none", Mode: grant.ReadOnly}
)
