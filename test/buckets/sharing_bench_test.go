package buckets

import (
	"crypto/rand"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/node/source/bucket"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
)

const modelSize = 256 << 20

// modelMounts are the mounts of some Pods, with the daemons and cache directories behind them.
type modelMounts struct {
	dirs, caches []string
	pids         []int
}

// BenchmarkSharedModel has one Pod, and then eight at once, read a model at 30 ms per request.
func BenchmarkSharedModel(b *testing.B) {
	model := make([]byte, modelSize)
	_, _ = rand.Read(model)
	for name, mount := range map[string]func(*world, string, int) modelMounts{"node-mounts-s3": grantModel, "rclone": mountRclone} {
		for _, pods := range []int{1, 8} {
			b.Run(fmt.Sprintf("%s/pods=%d", name, pods), func(b *testing.B) {
				w := newWorld(b)
				w.s3.Put(bucketName, "model", model)
				endpoint, downloaded := w.distantEndpoint()
				m := mount(w, endpoint, pods)
				var readers errgroup.Group
				var files []*os.File // stay open, because opening one again can drop its page cache
				began := time.Now()
				for _, dir := range m.dirs {
					f, err := os.Open(dir + "/model")
					must(b, err)
					b.Cleanup(func() { f.Close() })
					files = append(files, f)
					readers.Go(func() error { _, err := io.CopyN(io.Discard, f, modelSize); return err })
				}
				must(b, readers.Wait())
				b.ReportMetric(time.Since(began).Seconds(), "s")
				b.ReportMetric(float64(downloaded.Load())/(1<<20), "MiB-down")
				b.ReportMetric(m.memory(b, files)/(1<<20), "MiB-memory")
			})
		}
	}
}

type countingBody struct {
	io.ReadCloser
	total *atomic.Int64
}

func (c countingBody) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)
	c.total.Add(int64(n))
	return n, err
}

// distantEndpoint delays each request to the server, and counts the bytes of its responses.
func (w *world) distantEndpoint() (string, *atomic.Int64) {
	server, err := url.Parse(w.s3.Endpoint)
	must(w.t, err)
	total := &atomic.Int64{}
	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = server.Scheme, server.Host
			await.SimulatedLatency(30 * time.Millisecond)
		},
		ModifyResponse: func(r *http.Response) error { r.Body = countingBody{r.Body, total}; return nil },
	})
	w.t.Cleanup(func() { proxy.CloseClientConnections(); proxy.Close() })
	return proxy.URL, total
}

func grantModel(w *world, endpoint string, pods int) (m modelMounts) {
	w.set = func(s *bucket.Settings) { s.EndpointURL, s.CacheSize = endpoint, 1<<30 } // the chart's default
	w.restart()
	for _, r := range w.readyReaders("pod", pods, w.s3.Key().Data()) {
		m.dirs = append(m.dirs, fmt.Sprintf("/proc/%d/root%sdata", r.Ctr.PID(), in))
	}
	for _, c := range w.supervisor.Children() {
		m.pids, m.caches = append(m.pids, w.supervisor.PID(c.Use)), append(m.caches, w.setting(c.Use, "cmdline", "--cache-dir"))
	}
	return m
}

// mountRclone mounts the bucket once for each Pod, as a sidecar would.
func mountRclone(w *world, endpoint string, pods int) (m modelMounts) {
	for range pods {
		dir, cache := w.t.TempDir(), w.t.TempDir()
		cmd := exec.Command(assets.Path(w.t, "rclone", "bin/rclone"), "mount", "--config=", "--read-only", "--use-server-modtime", "--vfs-cache-mode=full", "--cache-dir="+cache,
			"--s3-provider=Other", "--s3-endpoint="+endpoint, "--s3-region="+w.s3.Region, "--s3-access-key-id="+w.s3.Credentials.AccessKeyID,
			"--s3-secret-access-key="+w.s3.Credentials.SecretAccessKey, ":s3:"+bucketName, dir)
		cmd.Env, cmd.Stderr = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + cache}, os.Stderr
		must(w.t, cmd.Start())
		w.t.Cleanup(func() { _, _, _ = unix.Unmount(dir, unix.MNT_DETACH), cmd.Process.Kill(), cmd.Wait() })
		await.Until(w.t, "rclone mounts", func() bool { _, err := os.Stat(dir + "/model"); return err == nil })
		m.dirs, m.caches, m.pids = append(m.dirs, dir), append(m.caches, cache), append(m.pids, cmd.Process.Pid)
	}
	return m
}

// memory returns the daemons' PSS, plus the page cache of files and of the daemons' disk caches, in bytes.
func (m modelMounts) memory(b *testing.B, files []*os.File) (total float64) {
	add := func(path string, _ fs.DirEntry, _ error) error {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			f, err := os.Open(path)
			must(b, err)
			b.Cleanup(func() { f.Close() })
			files = append(files, f)
		}
		return nil
	}
	for i, pid := range m.pids {
		rollup, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		must(b, err)
		_, pss, _ := strings.Cut(string(rollup), "\nPss:")
		var kib float64
		_, err = fmt.Sscan(pss, &kib)
		must(b, err)
		total += kib * 1024
		must(b, filepath.WalkDir(m.caches[i], add))
		descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, fd := range descriptors { // for unlinked files
			if target, _ := os.Readlink(fd); strings.HasPrefix(target, m.caches[i]) {
				must(b, add(fd, nil, nil))
			}
		}
	}
	seen := map[[2]uint64]bool{}
	for _, f := range files {
		var st unix.Stat_t
		var cached unix.Cachestat_t
		must(b, unix.Fstat(int(f.Fd()), &st))
		must(b, unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &cached, 0)) // Linux 6.5
		if id := [2]uint64{st.Dev, st.Ino}; !seen[id] {
			seen[id] = true
			total += float64(cached.Cache) * float64(os.Getpagesize())
		}
	}
	return total
}
