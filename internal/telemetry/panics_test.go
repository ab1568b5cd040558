package telemetry

import (
	"errors"
	"testing"
)

func TestPanicsAreTheSupervisorsCountAndAbsentWithoutIt(t *testing.T) {
	r := NewRecorder("v1", "6.1.0")
	r.CountPanics(func() (uint64, error) { return 3, nil })
	if n := families(t, r)[panicsTotal].GetMetric()[0].GetCounter().GetValue(); n != 3 {
		t.Errorf("%v panics, want 3", n)
	}
	r.CountPanics(func() (uint64, error) { return 0, errors.New("unreachable") })
	if f := families(t, r)[panicsTotal]; f != nil {
		t.Errorf("without the supervisor: %v", f)
	}
}
