//go:build race

package race

// MemoryFactor is the upper end of the range in https://go.dev/doc/articles/race_detector#Runtime_Overheads.
const MemoryFactor = 10
