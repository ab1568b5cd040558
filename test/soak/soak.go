// Package soak lets a test run at a larger size in `make soak` than in ordinary test runs.
//
// Each top-level test that uses this package, or that is too slow for every change, names the part of `make soak` that
// runs it. The directive goes into its doc comment:
//
//	//soak:also saves    every change runs it at its quick size, and `make soak-saves` at its full size
//	//soak:only kernels  only `make soak-kernels` runs it; selected with -run, it has its quick size
//
// tools/soak selects tests by these directives. test/arch checks that no test lacks one, and that each part exists.
package soak

import "os"

// Enabled reports whether `make soak` runs this test. Use it for further subtests and steps.
func Enabled() bool { return os.Getenv("NODE_MOUNTS_SOAK") != "" }

// Size returns full in `make soak`, and quick otherwise.
func Size[T any](quick, full T) T {
	if Enabled() {
		return full
	}
	return quick
}
