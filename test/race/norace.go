//go:build !race

package race

// MemoryFactor is 1 without the race detector: limits are exact.
const MemoryFactor = 1
