package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
)

// BenchmarkBucket measures the SDK alone, this filesystem and, if it is installed, rclone mount,
// behind a [slowStore]:
//
//	go test -run '^$' -bench Bucket -benchtime 1x
//	NODE_MOUNTS_BENCH_QUICK=1 go test -run '^$' -bench Bucket/write -benchtime 1x
//
// In each round every program has one turn, on a fresh mount, so that a machine that slows down
// affects all alike. Values are medians of the rounds; the peaks are maxima.
//
//	s, MB/s, speed/sdk  the duration, the throughput, and the speed relative to the SDK
//	requests, GETs      all requests, and those that download an object
//	MB-down, MB-up      the object data transferred
//	down/size           MB-down relative to the data that the workload reads
//	MB-peak, MiB-disk   the daemon's peak RSS, and the peak size of its cache during a write
//	CPU-s/GB            the CPU time of the daemon alone, for the data that the workload reads or writes
//	cores               the CPU time of the daemon, the workload and the store, per second
func BenchmarkBucket(b *testing.B) {
	x := benchmark{workloads: newWorkloads(os.Getenv("NODE_MOUNTS_BENCH_QUICK") != "")}
	x.store, x.server = startSlowStore(b, startServer(b))
	x.populate(x.server)
	for _, w := range x.all() {
		b.Run(w.name, func(b *testing.B) { x.measure(b, w) })
	}
}

type benchmark struct {
	workloads
	store  *slowStore
	server *server // behind store
}

// workload is a sequence of steps on one mount.
type workload struct {
	name      string
	readOnly  bool
	cacheSize int64 // in bytes
	rereads   bool  // whether rclone needs its disk cache, which slows its sequential transfers
	steps     []workloadStep
}

// workloadStep is what is timed: once with the SDK alone, and once on each mount.
type workloadStep struct {
	name    string // "" if it is the only one
	bytes   int64  // that it reads or writes
	sdk     func(context.Context, *s3.Client) error
	mounted func(dir string) error
}

type program struct {
	name  string
	mount func(t testing.TB, s *server, w workload, cache string) (dir string, pid int) // nil for the SDK
}

func (x benchmark) measure(b *testing.B, w workload) {
	programs := []program{{"sdk", nil}, {"node-mounts-s3", mountOurs}, {"rclone", mountRclone}}
	samples := map[[3]string][]float64{} // by step, program and unit
	for range x.rounds {
		for _, p := range programs {
			for i, result := range x.turn(b, w, p) {
				for unit, value := range result {
					key := [3]string{w.steps[i].name, p.name, unit}
					samples[key] = append(samples[key], value)
				}
			}
		}
	}
	for _, step := range w.steps {
		seconds := func(name string) float64 { return median(samples[[3]string{step.name, name, "s"}]) }
		for _, p := range programs {
			b.Run(path.Join(step.name, p.name), func(b *testing.B) {
				b.ReportMetric(0, "ns/op") // not printed
				b.ReportMetric(float64(x.rounds), "runs")
				b.ReportMetric(seconds("sdk")/seconds(p.name), "speed/sdk")
				for key, values := range samples {
					switch unit := key[2]; {
					case key[0] != step.name || key[1] != p.name:
					case unit == "MB-peak" || unit == "MiB-disk":
						b.ReportMetric(slices.Max(values), unit)
					default:
						b.ReportMetric(median(values), unit)
					}
				}
			})
		}
	}
}

func median(values []float64) float64 {
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

// turn runs a workload once with one program, and returns each step's values by unit.
func (x benchmark) turn(b *testing.B, w workload, p program) (results []map[string]float64) {
	b.Helper()
	_ = os.Remove(filepath.Join(x.server.dir, writtenKey))
	started := &scope{TB: b}
	defer started.end()
	client, cache, pids := x.server.sdkClient(), cacheDir(started), []int{os.Getpid(), x.server.pid}
	var dir string
	var daemon int
	if p.mount != nil {
		dir, daemon = p.mount(started, x.server, w, cache)
		pids = append(pids, daemon)
	}
	x.store.takeCounts() // of the startup
	for _, step := range w.steps {
		do, result := func() error { return step.mounted(dir) }, map[string]float64{}
		switch {
		case p.mount == nil:
			do = func() error { return step.sdk(b.Context(), client) }
		case w.name == "write": // sampling a cache of many files would slow the other workloads
			do = func() error {
				stop := watchCacheSize(cache)
				defer func() { result["MiB-disk"] = float64(stop()) / (1 << 20) }()
				return step.mounted(dir)
			}
		}
		cpu, daemonCPU, began := cpuSeconds(b, pids), cpuSeconds(b, pids[2:]), time.Now()
		if err := do(); err != nil {
			b.Fatalf("%s: %v", p.name, err)
		}
		took := time.Since(began).Seconds()
		maps.Copy(result, x.store.takeCounts())
		result["s"], result["cores"] = took, (cpuSeconds(b, pids)-cpu)/took
		if size := float64(step.bytes) / 1e6; size > 0 {
			result["MB/s"], result["down/size"] = size/took, result["MB-down"]/size
			result["CPU-s/GB"] = (cpuSeconds(b, pids[2:]) - daemonCPU) / size * 1e3
		}
		if p.mount != nil {
			result["MB-peak"] = float64(peak(daemon)) / 1e6
		}
		results = append(results, result)
	}
	return results
}

// scope runs cleanups at the end of a turn instead of the benchmark.
type scope struct {
	testing.TB
	ends []func()
}

func (s *scope) Cleanup(end func()) { s.ends = append(s.ends, end) }

func (s *scope) end() {
	for _, end := range slices.Backward(s.ends) {
		end()
	}
}

// cpuSeconds returns the user and system time of processes and their finished children.
func cpuSeconds(b *testing.B, pids []int) (seconds float64) {
	b.Helper()
	for _, pid := range pids {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		must(b, err)
		// The name may contain spaces. Field 3 follows it, and the times are fields 14 to 17.
		fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		for _, field := range fields[14-3 : 18-3] {
			ticks, err := strconv.Atoi(field)
			must(b, err)
			seconds += float64(ticks) / 100 // USER_HZ
		}
	}
	return seconds
}

// peak returns the peak RSS of a process, in bytes.
func peak(pid int) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	kibibytes := 0
	_, _ = fmt.Sscan(rest, &kibibytes)
	return kibibytes << 10
}

// watchCacheSize samples allocatedBytes until stop is called, which returns the maximum.
func watchCacheSize(cache string) (stop func() int64) {
	most := make(chan int64)
	go func() {
		var size int64
		for {
			size = max(size, allocatedBytes(cache))
			select {
			case most <- size:
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
	}()
	return func() int64 { return <-most }
}

// allocatedBytes returns the disk space of a daemon's cache, whose files are sparse.
func allocatedBytes(cache string) (size int64) {
	_ = filepath.WalkDir(cache, func(name string, _ os.DirEntry, _ error) error {
		var stat unix.Stat_t
		if unix.Stat(name, &stat) == nil && stat.Mode&unix.S_IFMT == unix.S_IFREG {
			size += stat.Blocks * 512
		}
		return nil
	})
	return size
}

func mountOurs(t testing.TB, s *server, w workload, cache string) (string, int) {
	// Not start: its readdir would fill the cache of listings.
	m := launch(t, s, startEndpoint(t, s.Credentials), "--cache-dir", cache, "--cache-size", fmt.Sprint(w.cacheSize), fmt.Sprint("--read-only=", w.readOnly))
	m.raiseReadAhead()
	return m.dir, m.command.Process.Pid
}

// raiseReadAhead does what the agent does once a mount is served.
func (m *mount) raiseReadAhead() {
	var stat unix.Stat_t
	must(m.t, unix.Stat(m.dir, &stat))
	must(m.t, os.WriteFile(fmt.Sprintf("/sys/class/bdi/%d:%d/read_ahead_kb", unix.Major(stat.Dev), unix.Minor(stat.Dev)), []byte("1024"), 0o644))
}

func mountRclone(t testing.TB, s *server, w workload, cache string) (string, int) {
	dir, mode := t.TempDir(), "off"
	if w.rereads {
		mode = "full"
	}
	before, err := os.Stat(dir)
	must(t, err)
	command := exec.Command(assets.Path(t, "rclone", "bin/rclone"), "mount", "--config", "", "--use-server-modtime", "--vfs-cache-mode", mode, "--cache-dir", cache,
		fmt.Sprint("--read-only=", w.readOnly), ":s3:"+bucketName, dir)
	command.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir(), "RCLONE_S3_PROVIDER=Other", "RCLONE_S3_ENDPOINT=" + s.Endpoint, "RCLONE_S3_REGION=" + s.Region,
		"RCLONE_EXPECT_CONTINUE_TIMEOUT=0", // without it an upload takes a second longer
		"RCLONE_S3_ACCESS_KEY_ID=" + s.Credentials.AccessKeyID, "RCLONE_S3_SECRET_ACCESS_KEY=" + s.Credentials.SecretAccessKey,
		"RCLONE_LOG_LEVEL=ERROR",
	}
	command.Stderr = os.Stderr
	must(t, command.Start())
	t.Cleanup(func() {
		_ = unix.Unmount(dir, unix.MNT_DETACH)
		_ = command.Process.Kill()
		_ = command.Wait()
	})
	await.Until(t, "rclone has mounted", func() bool {
		after, err := os.Stat(dir)
		return err == nil && !os.SameFile(before, after)
	})
	return dir, command.Process.Pid
}
