package bench

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
)

// turnTrees copies of the large repository's files are in the workspace whose turns are measured.
const turnTrees = 4

// turnsResult is what the history of a coding agent's turns costs, beside resumes of the same workspace.
type turnsResult struct {
	files                 int
	save, saveCPU, rewind samples
	sameNode, otherNode   samples
}

// measureTurns changes one line in each round, saves that, and rewinds it.
func (w *copiesWorld) measureTurns(other *copiesWorld) turnsResult {
	w.b.Helper()
	out := turnsResult{files: turnTrees * w.scale.large.files}
	m, _ := w.newWorkspace(emptyCopy())
	m.Size *= turnTrees
	m.SaveInterval = time.Hour // only the requested saves may store the changes
	store := recordstest.Dir{Volume: w.node.SharedVolume, Namespace: namespace, Ref: m.Workspace}
	p := w.pods[0]
	w.mount(p, m)
	for i := range turnTrees {
		w.untar(filepath.Join(w.mountPath(p), fmt.Sprint(i)))
	}
	w.save(p)
	unix.Sync()

	edited := filepath.Join(w.mountPath(p), "0", firstFile)
	for range w.scale.rounds {
		before, err := store.Series().Head(w.b.Context())
		must(w.b, err)
		size := w.fileSizes(edited)[edited]
		w.appendLine(edited)
		cpuBefore := w.agent.cpu()
		out.save = append(out.save, w.save(p))
		out.saveCPU = append(out.saveCPU, w.agent.cpu()-cpuBefore)
		out.rewind = append(out.rewind, w.rewind(p, store, before.Newest().Number))
		if got := w.fileSizes(edited)[edited]; got != size {
			w.b.Fatalf("after the rewind, the file has %d bytes, want %d", got, size)
		}
	}
	for range w.scale.rounds {
		must(w.b, p.clear())
		out.sameNode = append(out.sameNode, w.mount(p, m))
	}
	must(w.b, p.clear())

	nodes := []*copiesWorld{other, w}
	for round := range w.scale.rounds {
		node := nodes[round%2]
		pod := node.pods[0]
		out.otherNode = append(out.otherNode, node.mount(pod, m))
		// After a change, the image that the other node has kept is of no use.
		must(w.b, os.WriteFile(filepath.Join(node.mountPath(pod), fmt.Sprint("move", round)), nil, 0o644))
		must(w.b, pod.clear())
	}
	return out
}

// rewind does what the controller does for a rewind of the Pod's workspace, and returns how long it took until its end.
func (w *copiesWorld) rewind(p *remotePod, store recordstest.Dir, checkpoint int64) time.Duration {
	w.b.Helper()
	id := p.copies[0].ID
	began := time.Now()
	head, err := store.RequestRewind(w.b.Context(), checkpoint)
	must(w.b, err)
	must(w.b, p.annotate(map[string]any{w.names.SaveRequests: grant.SaveRequests{id: {Record: head.Number}}.Encode()}))
	ended, err := p.until(func(e event) bool { return e.workspaces[id].Rewind == head.Rewind.Request })
	must(w.b, err)
	return ended.at.Sub(began)
}
