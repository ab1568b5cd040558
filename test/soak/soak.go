// Package soak lets a test run at a larger size in `make soak` than on every change.
//
// Each top-level test that uses this package, or whose cases are too rare for every change, names the part of
// `make soak` that runs it. The directive goes into its doc comment:
//
//	//soak:also workspaces  every change runs it at its quick size, and `make soak-workspaces` at its full size
//	//soak:only mounts      only `make soak-mounts` runs it
//
// tools/soak selects tests by these directives. test/arch checks that no test lacks one, and that each part exists.
package soak

import "os"

// Size returns full in `make soak`, and quick otherwise. Choose a count, a duration or a sample with it, so that both
// run the same code.
func Size[T any](quick, full T) T {
	if os.Getenv("NODE_MOUNTS_SOAK") != "" {
		return full
	}
	return quick
}
