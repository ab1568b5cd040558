package workspace_test

import (
	"fmt"
	"sync"
	"testing"
)

func TestThePhasesAndWalksOfEachOperation(t *testing.T) {
	t.Parallel()
	const files = 100
	inWorld(t, &sync.Map{}, func(w *world) {
		p := w.newNode().newPod("first")
		want := func(want string, action func()) {
			action()
			var got string
			if result := p.observed.Swap(nil); result != nil {
				got = fmt.Sprintf("%s, %d walks:", result.Operation, result.Entries/files)
				for _, step := range result.Steps {
					got += " " + string(step.Phase)
				}
			}
			if got != want {
				w.Errorf("got %q, want %q", got, want)
			}
		}
		save := func() { w.must(p.save()) }
		want("mount, 0 walks: queue head prepare commit attach", p.mustMount)
		for i := range files {
			p.mustWrite(fmt.Sprint(i))
		}
		save()
		p.mustWrite("requested")
		want("save, 1 walks: queue head capture commit", save)
		want("save, 1 walks: queue head capture commit", save)
		target := w.head().Newest().Number
		want("", func() { w.advance(saveInterval) })
		p.mustWrite("periodic")
		want("save, 2 walks: queue compare head capture commit", func() { w.advance(saveInterval) })
		p.announce(w.requestRewind(target))
		want("rewind, 4 walks: queue compare head verify restore commit attach", p.mustMount)
		p.mustWrite("final")
		want("release, 2 walks: queue compare head capture commit detach commit detach", p.revoke)
		want("mount, 0 walks: queue head prepare commit attach", p.mustMount)
		want("save, 1 walks: queue compare head", save)
	})
}
