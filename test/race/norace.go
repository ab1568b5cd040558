//go:build !race

package race

// Enabled reports whether the race detector is on.
const Enabled = false

// MemoryFactor is 1 without the race detector: limits are exact.
const MemoryFactor = 1

// TimeFactor is 1 without the race detector.
const TimeFactor = 1
