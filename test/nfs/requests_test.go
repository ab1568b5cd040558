package nfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/bench/results"
)

// An emulated machine is slow, and the counts of a home folder are proportional to the number of files.
const countedFiles, countedFileBytes = 300, 5000

// BenchmarkWorkspace counts requests, because the times of an emulated machine say nothing.
func BenchmarkWorkspace(b *testing.B) {
	rows := regexp.MustCompile(`\| [a-z ,]+ \| \d+ \| \d+ \|`).FindAllString(runServed(b, roleCount), -1)
	if len(rows) != len(countedSteps()) {
		b.Fatalf("the machine has printed the rows %q", rows)
	}
	text := fmt.Sprintf(`## NFS requests of a workspace

The requests that an NFS 4.2 server received for the same work on %d files of %d bytes, in a virtual machine with
Linux 6.1 and the default mount options. A home folder needs no save.

| Step | workspace | home folder |
|---|---|---|
%s
`, countedFiles, countedFileBytes, strings.Join(rows, "\n"))
	fmt.Print(text)
	must(b, results.Submit(results.Part{Name: "workspace-nfs", Machine: "Linux 6.1, emulated", Details: results.Lines(text)}))
}

// counted is a mount that moves from a Pod to one on another node.
type counted struct {
	*testing.T
	mount     grant.Mount
	pod, next *agenttest.Pod
}

type countedStep struct {
	name string
	run  func(counted)
}

func countedSteps() []countedStep {
	return []countedStep{
		{"mount", func(c counted) { mustMount(c.pod, c.mount) }},
		{"create the files", func(c counted) {
			for i := range countedFiles {
				c.write(i)
			}
		}},
		{"list and stat them", func(c counted) { c.walk(c.pod, func(path string) error { _, err := os.Lstat(path); return err }) }},
		{"save", func(c counted) { c.save() }},
		{"rewrite one file, and save", func(c counted) { c.write(0); c.save() }},
		{"save without changes", func(c counted) { c.save() }},
		{"revoke", func(c counted) { suspend(c.pod) }},
		{"mount on another node", func(c counted) { mustMount(c.next, c.mount) }},
		{"read the files there", func(c counted) {
			c.walk(c.next, func(path string) error { _, err := os.ReadFile(path); return err })
		}},
	}
}

func (c counted) write(i int) {
	dir := filepath.Join(c.pod.VolumePath(), c.mount.Target, fmt.Sprint(i/100))
	must(c, errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), make([]byte, countedFileBytes), 0o644)))
}

func (c counted) walk(p *agenttest.Pod, visit func(path string) error) {
	files := 0
	must(c, filepath.WalkDir(filepath.Join(p.VolumePath(), c.mount.Target), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		files++
		return visit(path)
	}))
	if files != countedFiles {
		c.Fatalf("the mount has %d files", files)
	}
}

func (c counted) save() {
	if mounted, ok := c.pod.Status().MountedCopy(c.mount.Target); ok {
		if status := c.pod.Save(mounted.ID); status.Checkpoint.Digest == "" {
			c.Fatalf("the status of the save is %+v", status)
		}
	}
}

func requestsServed(t *testing.T) (count int) {
	t.Helper()
	text, err := os.ReadFile("/proc/1/net/rpc/nfsd")
	_, rpc, _ := strings.Cut(string(text), "\nrpc ")
	_, scanErr := fmt.Sscan(rpc, &count)
	must(t, errors.Join(err, scanErr))
	return count
}

// countRequests prints a row of the table for each step.
func countRequests(t *testing.T) {
	first, onServer := nodeWithClaim(t, "/")
	second, _ := nodeWithClaim(t, "/")
	workspace := counted{t, scratch("w"), first.RunningPod("a"), second.RunningPod("b")}
	workspace.mount.Workspace = workspaceRef
	must(t, inStore(onServer, workspaceRef).Create(t.Context(), records.KindWorkspace))
	home := counted{t, grant.Mount{Kind: grant.KindHome, Source: "home/users/ada", Target: "w", Mode: grant.ReadWrite}, first.RunningPod("c"), second.RunningPod("d")}
	makeBase(t, filepath.Join(onServer, home.mount.Source), "0/0")
	for _, step := range countedSteps() {
		count := func(c counted) int {
			before := requestsServed(t)
			step.run(c)
			return requestsServed(t) - before
		}
		fmt.Printf("| %s | %d | %d |\n", step.name, count(workspace), count(home))
	}
	suspend(workspace.next)
}
