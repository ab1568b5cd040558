//go:build !race

package race

// MemoryFactor is 1 without the race detector: limits are exact.
const MemoryFactor = 1

// TimeFactor is 1 without the race detector.
const TimeFactor = 1
