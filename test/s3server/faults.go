package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
)

// What a fault may be. Those of the whole server take no operation, times or share.
const (
	faultCut         = "cut"         // the response body ends early, and so does the connection
	faultHang        = "hang"        // requests wait until the fault ends
	faultLate        = "late"        // the same, and they are executed some time before
	faultLost        = "lost"        // requests are executed, and the connection is closed instead of a response
	faultPage        = "page"        // status 200 with the HTML of a proxy
	faultRefuse      = "refuse"      // of the whole server: the port is closed and every connection is cut
	faultSlow        = "slow"        // the response body arrives slowly
	faultStall       = "stall"       // of the whole server: as hang, and responses in progress stop
	faultUnavailable = "unavailable" // status 503, SlowDown
)

// fault is what goes wrong.
type fault struct {
	kind      string
	operation string  // the only one that meets it; empty: all
	times     int     // how many more requests meet it; 0: all
	share     float64 // of the requests, which ones is random; 0: all

	over chan struct{}  // closed when the fault ends
	late sync.WaitGroup // requests that will be executed, whatever becomes of their clients
}

func (f *fault) check() error {
	kinds := []string{faultCut, faultHang, faultLate, faultLost, faultPage, faultRefuse, faultSlow, faultStall, faultUnavailable}
	if !slices.Contains(kinds, f.kind) {
		return fmt.Errorf("%q is no fault: there are %s", f.kind, strings.Join(kinds, ", "))
	}
	if (f.kind == faultStall || f.kind == faultRefuse) && (f.operation != "" || f.times != 0 || f.share != 0) {
		return fmt.Errorf("%s is for the whole server: leave out operation, times and share", f.kind)
	}
	if f.operation != "" && !slices.Contains(operations, f.operation) {
		return fmt.Errorf("%q is no operation: there are %s", f.operation, strings.Join(operations, ", "))
	}
	return nil
}

// faults has the fault of the moment.
type faults struct {
	front *front

	mu     sync.Mutex
	now    *fault // nil: no fault
	random *rand.Rand
}

// newFaults has a fixed seed, so that the same requests meet the same faults in every run.
func newFaults(front *front) *faults {
	return &faults{front: front, random: rand.New(rand.NewPCG(1, 0))}
}

// fraction returns a random number that is at least 0, and less than 1.
func (f *faults) fraction() float64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.random.Float64()
}

// begin replaces the fault that there is.
func (f *faults) begin(next *fault) error {
	if err := next.check(); err != nil {
		return err
	}
	if err := f.end(); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	next.over = make(chan struct{})
	f.now = next
	switch next.kind {
	case faultStall:
		f.front.stall(next.over)
	case faultRefuse:
		f.front.refuse()
	}
	return nil
}

// end returns when the fault is over and late requests have been executed.
func (f *faults) end() error {
	f.mu.Lock()
	ended := f.now
	f.now = nil
	if ended == nil {
		f.mu.Unlock()
		return nil
	}
	close(ended.over)
	var err error
	if ended.kind == faultRefuse {
		err = f.front.listen()
	}
	f.mu.Unlock()
	ended.late.Wait()
	return err
}

// match returns the fault that applies to a request for the operation, or one without a kind. For a
// late fault, the caller must call late.Done.
func (f *faults) match(operation string) *fault {
	f.mu.Lock()
	defer f.mu.Unlock()
	met := f.now
	if met == nil || met.operation != "" && met.operation != operation || met.times < 0 || met.share > 0 && f.random.Float64() >= met.share {
		return &fault{}
	}
	if met.times == 1 {
		met.times = -1 // it applies to no further request
	} else if met.times > 1 {
		met.times--
	}
	if met.kind == faultLate {
		met.late.Add(1)
	}
	return met
}
