package main

import (
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// benchmark is a server and what it holds.
type benchmark struct {
	*server
	local string // a file on a local disk, of as many bytes as the large object
	bytes int64
	files int // of 1 KiB, in one folder
}

const (
	largeKey   = "large"
	writtenKey = "written"
	folderKey  = "many"
)

// BenchmarkBucket measures this filesystem, the SDK alone, and what else is installed
// (rclone mount, s3fs), each against the same server:
//
//	go test -run '^$' -bench . -benchtime 1x
//	NODE_MOUNTS_BENCH_QUICK=1 go test -run '^$' -bench Bucket/read -benchtime 1x
//
// In each round every program has one turn, on a mount made for it, so that a machine
// which gets slower hurts all alike. Numbers are medians of the rounds, MB-peak is the
// most. speed/sdk is how many times as fast as the SDK a program is. s-own and s-calls
// are processor time: of the program's own code and of its system calls. s-reader and
// s-server are all that the process which uses the files took, and the server.
func BenchmarkBucket(b *testing.B) {
	x := benchmark{server: startServer(b), local: filepath.Join(b.TempDir(), "local"), bytes: 1 << 30, files: 10_000}
	quick := os.Getenv("NODE_MOUNTS_BENCH_QUICK") != ""
	if quick {
		x.bytes, x.files = 32<<20, 200
	}
	if err := errors.Join(writeBlocks(x.local, x.bytes), x.upload(b.Context(), x.client(), largeKey)); err != nil {
		b.Fatal(err)
	}
	for i := range x.files {
		x.store(b, fmt.Sprintf("%s/file-%05d", folderKey, i), pattern(1<<10))
	}
	unix.Sync() // what was stored is not to be written to the disk while programs are measured
	for _, t := range []task{
		{name: "read", rounds: 5, bytes: x.bytes, beside: "sdk", sdk: x.download, mounted: x.read},
		{name: "small", rounds: 3, beside: "s3fs", sdk: x.readObjects, mounted: x.readAll},
		{name: "list", rounds: 9, beside: "sdk", sdk: x.list, mounted: x.listLong},
		{name: "write", rounds: 3, bytes: x.bytes, beside: "sdk", sdk: x.uploadNew, mounted: x.write},
	} {
		if quick {
			t.rounds = 1
		}
		b.Run(t.name, func(b *testing.B) { x.measure(b, t) })
	}
}

// store makes a small object, as the server itself would have.
func (x benchmark) store(b *testing.B, key string, content []byte) {
	b.Helper()
	x.put(key, content)
	// Without an ETag no conditional request finds it, and rclone compares it with the content.
	if err := unix.Setxattr(filepath.Join(x.dir, key), "user.etag", fmt.Appendf(nil, `"%x"`, md5.Sum(content)), 0); err != nil {
		b.Fatal(err)
	}
}

// task is what is measured: done by the SDK alone, and on a mount.
type task struct {
	name    string
	rounds  int    // more of what is short
	bytes   int64  // that it moves, where MB/s are of interest
	beside  string // the program that all are compared with
	sdk     func(context.Context, *s3.Client) error
	mounted func(dir string) error
}

type program struct {
	name  string
	mount func(t testing.TB, s *server) (dir string, pid int) // nil for the SDK
}

func (x benchmark) measure(b *testing.B, t task) {
	programs := []program{{"sdk", nil}, {"node-mounts-s3", mountOurs}, {"rclone", mountRclone}, {"s3fs", mountS3FS}}
	programs = slices.DeleteFunc(programs, func(p program) bool {
		_, err := exec.LookPath(p.name)
		return (p.name == "rclone" || p.name == "s3fs") && err != nil
	})
	turns := map[string]map[string][]float64{} // by program and unit
	for _, p := range programs {
		turns[p.name] = map[string][]float64{}
	}
	for range t.rounds {
		for _, p := range programs {
			for unit, value := range x.turn(b, t, p) {
				turns[p.name][unit] = append(turns[p.name][unit], value)
			}
		}
	}
	for _, p := range programs {
		b.Run(p.name, func(b *testing.B) {
			b.ReportMetric(0, "ns/op") // not printed
			for unit, values := range turns[p.name] {
				value := median(values)
				if unit == "MB-peak" {
					value = slices.Max(values)
				}
				b.ReportMetric(value, unit)
			}
			if other := turns[t.beside]["s"]; other != nil && p.name != t.beside {
				b.ReportMetric(median(other)/median(turns[p.name]["s"]), "speed/"+t.beside)
			}
		})
	}
}

func median(values []float64) float64 {
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

// turn has one program do the task once, and returns what that took by units.
func (x benchmark) turn(b *testing.B, t task, p program) map[string]float64 {
	b.Helper()
	_ = os.Remove(filepath.Join(x.dir, writtenKey))
	started := &scope{TB: b}
	defer started.end()
	self, pid := os.Getpid(), os.Getpid()
	do := func() error { return t.sdk(b.Context(), x.client()) }
	if p.mount != nil {
		var dir string
		dir, pid = p.mount(started, x.server)
		do = func() error { return t.mounted(dir) }
	}
	user, system := processorTime(b, pid)
	reader, served := allTime(b, self), allTime(b, x.pid)
	began := time.Now()
	if err := do(); err != nil {
		b.Fatalf("%s: %v", p.name, err)
	}
	took := time.Since(began).Seconds()
	userNow, systemNow := processorTime(b, pid)
	result := map[string]float64{"s": took, "s-own": userNow - user, "s-calls": systemNow - system, "s-server": allTime(b, x.pid) - served}
	if p.mount != nil {
		result["s-reader"] = allTime(b, self) - reader
		result["MB-peak"] = float64(peak(pid)) / 1e6
	}
	if t.bytes > 0 {
		result["MB/s"] = float64(t.bytes) / 1e6 / took
	}
	return result
}

// scope ends what a turn has started when the turn ends, not the benchmark.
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

// processorTime is what a process and its finished children have used, in seconds: in their
// own code, and in the kernel.
func processorTime(b *testing.B, pid int) (user, system float64) {
	b.Helper()
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		b.Fatal(err)
	}
	// After the name, which may have spaces in it, come the 3rd field and the others.
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	seconds := func(field int) float64 {
		n, err := strconv.Atoi(fields[field-3])
		if err != nil {
			b.Fatal(err)
		}
		return float64(n) / 100 // USER_HZ is 100 everywhere
	}
	return seconds(14) + seconds(16), seconds(15) + seconds(17)
}

func allTime(b *testing.B, pid int) float64 {
	b.Helper()
	user, system := processorTime(b, pid)
	return user + system
}

// peak is the most memory that a process had resident, in bytes.
func peak(pid int) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	kibibytes := 0
	_, _ = fmt.Sscan(rest, &kibibytes)
	return kibibytes << 10
}

// client has the SDK's settings, and keeps as many connections as are used.
func (x benchmark) client() *s3.Client {
	return s3.New(s3.Options{
		BaseEndpoint: &x.Endpoint, Region: x.Region, UsePathStyle: true,
		HTTPClient:                 awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) { t.MaxIdleConnsPerHost = 64 }),
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenSupported, ResponseChecksumValidation: aws.ResponseChecksumValidationWhenSupported,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: x.Credentials.AccessKeyID, SecretAccessKey: x.Credentials.SecretAccessKey}, nil
		}),
	})
}

type nowhere struct{}

func (nowhere) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }

func (x benchmark) download(ctx context.Context, client *s3.Client) error {
	out, err := transfermanager.New(client).DownloadObject(ctx, &transfermanager.DownloadObjectInput{
		Bucket: aws.String(bucketName), Key: aws.String(largeKey), WriterAt: nowhere{},
	})
	if err != nil {
		return err
	}
	return wantCount(*out.ContentLength, x.bytes)
}

func (x benchmark) read(dir string) error {
	f, err := os.Open(filepath.Join(dir, largeKey))
	if err != nil {
		return err
	}
	defer f.Close()
	block, all := make([]byte, 1<<20), int64(0)
	for {
		n, err := f.Read(block)
		all += int64(n)
		if err == io.EOF {
			return wantCount(all, x.bytes)
		}
		if err != nil {
			return err
		}
	}
}

func (x benchmark) upload(ctx context.Context, client *s3.Client, key string) error {
	f, err := os.Open(x.local)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = transfermanager.New(client).UploadObject(ctx, &transfermanager.UploadObjectInput{
		Bucket: aws.String(bucketName), Key: aws.String(key), Body: f,
	})
	return err
}

func (x benchmark) uploadNew(ctx context.Context, client *s3.Client) error {
	return x.upload(ctx, client, writtenKey)
}

func (x benchmark) write(dir string) error {
	if err := writeBlocks(filepath.Join(dir, writtenKey), x.bytes); err != nil {
		return err
	}
	return x.stored()
}

func writeBlocks(name string, bytes int64) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	block := pattern(1 << 20)
	for range bytes >> 20 {
		if _, err := f.Write(block); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	return f.Close()
}

// stored waits for the object that was written: rclone stores it after close(2) has returned.
func (x benchmark) stored() error {
	for began := time.Now(); ; <-time.After(5 * time.Millisecond) {
		info, err := os.Stat(filepath.Join(x.dir, writtenKey))
		if err == nil && info.Size() == x.bytes {
			return nil
		}
		if time.Since(began) > time.Minute {
			return errors.New("what was written is not stored a minute later")
		}
	}
}

// readObjects lists and reads what readAll does, many at a time.
func (x benchmark) readObjects(ctx context.Context, client *s3.Client) error {
	if err := x.list(ctx, client); err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(prefetchFiles)
	for i := range x.files {
		group.Go(func() error {
			out, err := client.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(bucketName), Key: aws.String(fmt.Sprintf("%s/file-%05d", folderKey, i))})
			if err != nil {
				return err
			}
			defer out.Body.Close()
			n, err := io.Copy(io.Discard, out.Body)
			return errors.Join(err, wantCount(n, 1<<10))
		})
	}
	return group.Wait()
}

// readAll is `cat folder/*`.
func (x benchmark) readAll(dir string) error {
	folder := filepath.Join(dir, folderKey)
	entries, err := os.ReadDir(folder)
	if err != nil {
		return err
	}
	all := 0
	for _, entry := range entries {
		content, err := os.ReadFile(filepath.Join(folder, entry.Name()))
		if err != nil {
			return err
		}
		all += len(content)
	}
	return wantCount(all, x.files<<10)
}

func (x benchmark) list(ctx context.Context, client *s3.Client) error {
	pages, n := s3.NewListObjectsV2Paginator(client, &s3.ListObjectsV2Input{
		Bucket: aws.String(bucketName), Prefix: aws.String(folderKey + "/"), Delimiter: aws.String("/"),
	}), 0
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return err
		}
		n += len(page.Contents)
	}
	return wantCount(n, x.files)
}

func (x benchmark) listLong(dir string) error {
	out, err := exec.Command("ls", "-l", filepath.Join(dir, folderKey)).Output()
	if err != nil {
		return err
	}
	return wantCount(strings.Count(string(out), "file-"), x.files)
}

func wantCount[N int | int64](got, want N) error {
	if got != want {
		return fmt.Errorf("got %d, want %d", got, want)
	}
	return nil
}

func mountOurs(t testing.TB, s *server) (string, int) {
	m := start(t, s, startEndpoint(t, s.Credentials), "--cache-size", fmt.Sprint(4<<30))
	var is unix.Stat_t
	must(t, unix.Stat(m.dir, &is))
	// As the agent does with a mount that is served.
	must(t, os.WriteFile(fmt.Sprintf("/sys/class/bdi/%d:%d/read_ahead_kb", unix.Major(is.Dev), unix.Minor(is.Dev)), []byte("1024"), 0o644))
	return m.dir, m.command.Process.Pid
}

func mountRclone(t testing.TB, s *server) (string, int) {
	dir := t.TempDir()
	command := exec.Command("rclone", "mount", "--config", "", "--use-server-modtime", "--vfs-cache-mode", "writes", "--vfs-write-back", "0", "--cache-dir", cacheDir(t), ":s3:"+bucketName, dir)
	command.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir(), "RCLONE_S3_PROVIDER=Other", "RCLONE_S3_ENDPOINT=" + s.Endpoint, "RCLONE_S3_REGION=" + s.Region,
		"RCLONE_EXPECT_CONTINUE_TIMEOUT=0", // without it an upload takes a second longer
		"RCLONE_S3_ACCESS_KEY_ID=" + s.Credentials.AccessKeyID, "RCLONE_S3_SECRET_ACCESS_KEY=" + s.Credentials.SecretAccessKey,
	}
	return dir, startMounter(t, command, dir)
}

func mountS3FS(t testing.TB, s *server) (string, int) {
	dir := t.TempDir()
	command := exec.Command("s3fs", bucketName, dir, "-f", "-o", "url="+s.Endpoint, "-o", "use_path_request_style", "-o", "complement_stat")
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir(), "AWSACCESSKEYID=" + s.Credentials.AccessKeyID, "AWSSECRETACCESSKEY=" + s.Credentials.SecretAccessKey}
	return dir, startMounter(t, command, dir)
}

// startMounter starts a program that mounts by itself, and waits until it has.
func startMounter(t testing.TB, command *exec.Cmd, dir string) (pid int) {
	t.Helper()
	before, err := os.Stat(dir)
	if err != nil {
		t.Fatal(err)
	}
	command.Stderr = os.Stderr
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = unix.Unmount(dir, unix.MNT_DETACH)
		_ = command.Process.Kill()
		_ = command.Wait()
	})
	for began := time.Now(); ; <-time.After(10 * time.Millisecond) {
		if after, err := os.Stat(dir); err == nil && !os.SameFile(before, after) {
			return command.Process.Pid
		}
		if time.Since(began) > 20*time.Second {
			t.Fatalf("%s does not mount", command.Path)
		}
	}
}
