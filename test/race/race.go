//go:build race

package race

// Enabled reports whether the race detector is on.
const Enabled = true

// MemoryFactor is the upper end of the range in https://go.dev/doc/articles/race_detector#Runtime_Overheads.
const MemoryFactor = 10

// TimeFactor allows for the detector, which slows a program down 2 to 20 times. It is small enough that a test fails
// with its own message before the package's timeout in tools/race.
const TimeFactor = 5
