package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/test/bench/results"
)

// benchmark is a part of `make bench`. Its command submits one or more parts of the results.
type benchmark struct {
	name    string
	command []string
}

func benchmarks() (all []benchmark) {
	for _, name := range strings.Fields("Scale Sleep Agent Copies Buckets Bridge SharedBucket Workspace Store StoreBucket Restore Forks RoundTrips StoreReads Burst") {
		all = append(all, benchmark{name, []string{
			"go", "test", "-p=1", "-run=^$", "-bench=^Benchmark" + name + "$", "-benchtime=1x", "-timeout=3h", "./test/bench", "./test/nfs",
		}})
	}
	onNodes := func(name, test string) benchmark {
		return benchmark{name, []string{"make", "e2e", "E2E=-tags bench -run " + test}}
	}
	return append(all,
		onNodes("Node", "TestANodeIsMeasured"),
		onNodes("Claims", "TestClaimsAreMeasured"),
		onNodes("SDK", "TestTheSDKsCallsAreMeasured"),
		onNodes("Wake", "TestWakesAreMeasured"),
		onNodes("Root", "TestRootsAreMeasured"),
		onNodes("Holders", "TestHoldersAreMeasured"))
}

// selectBenchmarks returns all benchmarks if names is empty.
func selectBenchmarks(names []string) (selected []benchmark, err error) {
	all := benchmarks()
	if len(names) == 0 {
		return all, nil
	}
	for _, name := range names {
		i := slices.IndexFunc(all, func(b benchmark) bool { return strings.EqualFold(b.name, name) })
		if i < 0 {
			return nil, fmt.Errorf("there is no benchmark %q: test/README.md lists them", name)
		}
		selected = append(selected, all[i])
	}
	return selected, nil
}

// publish checks the machine before and after the run. During it, other load cannot be told from the benchmark's own.
func (b benchmark) publish(ctx context.Context, docs string, sample loadSampler) error {
	if err := awaitIdle(sample); err != nil {
		return fmt.Errorf("before the run, %w", err)
	}
	inbox, err := os.MkdirTemp("", "bench")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(inbox) }() // a leftover in the temporary directory is harmless
	cmd := exec.CommandContext(ctx, b.command[0], b.command[1:]...)
	cmd.Env = append(os.Environ(), results.InboxEnv+"="+inbox)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		return err
	}
	parts, err := results.Submitted(inbox)
	if err != nil {
		return err
	}
	if len(parts) == 0 {
		return fmt.Errorf("%q has measured nothing", b.command)
	}
	if err := awaitIdle(sample); err != nil {
		for _, p := range parts { // `make e2e` prints nothing of a test that passes
			fmt.Println(strings.Join(p.Details, "\n"))
		}
		return fmt.Errorf("after the run, %w", err)
	}
	return results.Update(docs, parts...)
}
