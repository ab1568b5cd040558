// The benchmark's flag -profiles adds this file to the node agent and the store proxy, which have no profiler.
package main

import (
	"bytes"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/pprof"
	"syscall"
)

// init records a CPU profile between two signals, and renames it into place once it is complete.
func init() {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGUSR1)
	go func() {
		var profile bytes.Buffer
		<-signals
		_ = pprof.StartCPUProfile(&profile)
		<-signals
		pprof.StopCPUProfile()
		path := os.Getenv("NODE_MOUNTS_BENCH_PROFILE") + filepath.Base(os.Args[0]) + ".pprof"
		_ = os.WriteFile(path+".new", profile.Bytes(), 0o644) // the benchmark reports a missing file
		_ = os.Rename(path+".new", path)
	}()
}
