// Package soak lets a test run at a larger size, and with new seeds, in `make soak`.
//
// Each top-level test that uses this package, or whose cases are too rare for every change, names the part of
// `make soak` that runs it. The directive goes into its doc comment:
//
//	//soak:also workspaces  every change runs it at its quick size, and `make soak-workspaces` at its full size
//	//soak:only mounts      only `make soak-mounts` runs it
//
// tools/soak selects tests by these directives. test/arch checks that no test lacks one, and that each part exists.
package soak

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// Size returns full in `make soak`, and quick otherwise. Choose a count, a duration or a sample with it, so that both
// run the same code.
func Size[T any](quick, full T) T {
	if os.Getenv("NODE_MOUNTS_SOAK") != "" {
		return full
	}
	return quick
}

// Seed returns the seed of a test's random choices, and logs it. It is the same on every change, so that a change fails
// only for a fault of its own, and is new in `make soak`. NODE_MOUNTS_SEED sets it, to repeat a failure.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := Size(1, rand.Uint64())
	if given := os.Getenv("NODE_MOUNTS_SEED"); given != "" {
		var err error
		if seed, err = strconv.ParseUint(given, 10, 64); err != nil {
			t.Fatalf("reading NODE_MOUNTS_SEED: %v", err)
		}
	}
	t.Logf("NODE_MOUNTS_SEED=%d", seed) // tools/testreport looks for this line
	return seed
}

// Rand returns a generator with the test's [Seed]. It is not safe for concurrent use.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	return rand.New(rand.NewPCG(Seed(t), 0))
}
