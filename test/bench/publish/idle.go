package main

import (
	"fmt"
	"os"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

const (
	// maxBusyCores allows for a machine's daemons.
	maxBusyCores = 0.25
	// idleSamples gives the kernel time to finish what a build or a benchmark has left, such as writeback.
	idleSamples = 10
	sampleTime  = 3 * time.Second
	// ticksPerSecond is USER_HZ, the unit of /proc/stat.
	ticksPerSecond = 100
)

// loadSampler returns how many cores were busy during a short time.
type loadSampler func() (cores float64, err error)

// awaitIdle returns an error if the machine stays busy.
func awaitIdle(sample loadSampler) (err error) {
	var cores float64
	for range idleSamples {
		if cores, err = sample(); err != nil || cores <= maxBusyCores {
			return err
		}
	}
	return fmt.Errorf("other work keeps %.1f cores busy, and the limit is %.2f", cores, maxBusyCores)
}

// busyCores does not use the load average, which remembers the last benchmark for minutes.
func busyCores() (float64, error) {
	before, err := busyTicks()
	if err != nil {
		return 0, err
	}
	await.Expiry(sampleTime)
	after, err := busyTicks()
	return (after - before) / ticksPerSecond / sampleTime.Seconds(), err
}

// busyTicks includes the time that a hypervisor has given to other machines.
func busyTicks() (float64, error) {
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, err
	}
	var user, nice, system, idle, iowait, irq, softirq, steal float64
	if _, err := fmt.Sscan(string(stat), new(string), &user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal); err != nil {
		return 0, fmt.Errorf("reading /proc/stat: %w", err)
	}
	return user + nice + system + irq + softirq + steal, nil
}
