package workspace_test

import (
	"fmt"
	"sync"
	"testing"
	"time"
)

func TestByDefaultALostNodeCostsAMinuteAndAutomaticSavesDisplaceNoRequestedOne(t *testing.T) {
	t.Parallel()
	inWorld(t, &sync.Map{}, func(w *world) {
		p := w.newNode().newPod("first")
		p.request.SaveInterval = 0
		p.mustMount()
		requested := map[int64]string{}
		for i := range 250 {
			name := fmt.Sprint(i)
			p.mustWrite(name)
			if i >= 25 {
				w.advance(time.Minute)
			}
			if i < 50 { // half of these find nothing left to store
				w.must(p.save())
				requested[w.head().Newest().Number] = name
			}
			if i%25 == 0 && !w.hasStored("", name) {
				w.Fatalf("the file %s is not stored", name)
			}
		}
		for number, name := range requested {
			if !w.checkpointHas(number, name) {
				w.Errorf("the requested checkpoint %d is lost", number)
			}
		}
		p.revoke()
		if p.mustMount(); w.head().Newest().Automatic {
			w.Error("the last state of a mount is automatic")
		}
	})
}

func TestOnlyTheDefaultIntervalGrowsAfterASlowSave(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ interval, saveTime, want time.Duration }{
		{0, time.Second, time.Minute},
		{0, 6 * time.Second, 2 * time.Minute},
		{0, time.Minute, 5 * time.Minute},
		{time.Minute, 6 * time.Second, time.Minute},
	} {
		inWorld(t, &sync.Map{}, func(w *world) {
			p := w.newNode().newPod("first")
			p.request.SaveInterval = c.interval
			p.mustMount()
			p.mustWrite("slow")
			p.before(storeStep, func() { w.clock.Step(c.saveTime) })
			w.advance(time.Minute)
			for _, want := range []time.Duration{c.want, time.Minute} {
				name := fmt.Sprint(w.head().Number)
				p.mustWrite(name)
				if w.advance(want - time.Second); w.hasStored("", name) {
					w.Errorf("%+v: a save comes before %s", c, want)
				}
				if w.advance(time.Second); !w.hasStored("", name) {
					w.Errorf("%+v: no save comes after %s", c, want)
				}
			}
		})
	}
}
