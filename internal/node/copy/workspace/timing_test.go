package workspace_test

import (
	"fmt"
	"sync"
	"testing"
)

func TestEachOperationIsTimedWithItsPhases(t *testing.T) {
	t.Parallel()
	inWorld(t, &sync.Map{}, func(w *world) {
		p := w.newNode().newPod("first")
		want := func(want string, action func()) {
			action()
			var got string
			if result := p.observed.Swap(nil); result != nil {
				got = fmt.Sprint(result.Operation, ":")
				for _, step := range result.Steps {
					got += " " + string(step.Phase)
				}
			}
			if got != want {
				w.Errorf("got %q, want %q", got, want)
			}
		}
		const save = "queue compare head capture commit"
		want("mount: queue head prepare commit attach", p.mustMount)
		p.mustWrite("first")
		want("save: "+save, func() { w.must(p.save()) })
		target := w.head().Newest().Number
		want("", func() { w.advance(saveInterval) })
		p.mustWrite("second")
		want("save: "+save, func() { w.advance(saveInterval) })
		p.announce(w.requestRewind(target))
		want("rewind: queue compare head verify head restore commit head attach", p.mustMount)
		p.mustWrite("third")
		want("release: "+save+" detach commit detach", p.revoke)
	})
}
