// Package race adapts tests to the race detector. Multiply a limit on the memory of an instrumented
// process by MemoryFactor: the detector's shadow memory counts against it. Multiply a timeout
// that only a failing test should reach by TimeFactor.
package race
