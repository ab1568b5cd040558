package main

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// traffic counts the requests to a fakeS3.
type traffic struct{ lists, gets, heads, bytes atomic.Int64 }

// mountCounted mounts a bucket with these objects, and counts from then on.
func mountCounted(t *testing.T, objects map[string][]byte, args ...string) (*fakeS3, *mount, *traffic) {
	t.Helper()
	s, f := startFakeS3(t)
	for key, content := range objects {
		f.put(key, content, "")
	}
	m, counts := prepare(t, s, startEndpoint(t, s.Credentials), args...), &traffic{}
	m.command.Env = append(m.command.Env, longTTLVariable+"=1")
	m.begin()
	await.NoError(t, "the mount serves", m.statfs)
	var count http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		var first, last int64
		switch _, err := fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-%d", &first, &last); {
		case err == nil:
			counts.gets.Add(1)
			counts.bytes.Add(last - first + 1)
		case r.Method == http.MethodHead:
			counts.heads.Add(1)
		case r.URL.Query().Has("list-type"):
			counts.lists.Add(1)
		}
		f.serve(w, r)
	}
	f.fault.Store(&count)
	return f, m, counts
}

// readUncached compares a file with its content, and then drops it from the page cache.
func (m *mount) readUncached(name string, want []byte) error {
	file, err := os.Open(m.path(name))
	if err != nil {
		return err
	}
	return errors.Join(readAt(file, want, 0), unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED), file.Close())
}

func TestASecondEpochDownloadsNothing(t *testing.T) {
	objects := map[string][]byte{}
	for i := range 300 {
		objects[fmt.Sprint("data/", i)] = pattern(300_000 + i) // together more than the cache's memory
	}
	for _, args := range [][]string{{"--read-only"}, nil} {
		f, m, counts := mountCounted(t, objects, args...)
		for epoch := range 2 {
			counts.gets.Store(0)
			for key, content := range objects {
				must(t, m.readUncached(key, content))
			}
			if epoch == 1 && (counts.gets.Load() > 0 || args != nil && counts.heads.Load() > 0) {
				t.Errorf("%q: %d GET and %d HEAD requests", args, counts.gets.Load(), counts.heads.Load())
			}
		}
		if f.reset("data/0"); args == nil {
			m.wantContent("data/0", "") // close-to-open consistency
		}
	}
}

func TestAReadOnlyMountSeesChangesAfterTheTTL(t *testing.T) {
	s, f := startFakeS3(t)
	f.put("a/b/file", []byte("old"), "")
	f.put("a/b/removed", nil, "")
	m := prepare(t, s, startEndpoint(t, s.Credentials), "--read-only")
	m.command.Env = append(m.command.Env, shortTTLVariable+"=1")
	m.begin()
	must(t, m.shell("find; cat a/b/file"))
	f.reset("a/b/file")
	await.Expiry(afterTTL)
	if m.wantContent("a/b/file", ""); m.names("a/b") != "file" {
		t.Errorf("it lists %q", m.names("a/b"))
	}
	for _, err := range []error{os.WriteFile(m.path("new"), nil, 0o644), os.Truncate(m.path("a/b/file"), 1), os.Remove(m.path("a/b/file")), os.Rename(m.path("a"), m.path("b"))} {
		if !errors.Is(err, syscall.EROFS) {
			t.Errorf("a change: %v", err)
		}
	}
}

//soak:also filesystems
func TestAFileThatIsReadOutOfOrderIsDownloadedOnce(t *testing.T) {
	const tensor, tensors = 1_300_001, 100
	content := pattern(tensor * tensors)
	_, m, counts := mountCounted(t, map[string][]byte{"model": content})
	file, err := os.Open(m.path("model"))
	must(t, err)
	defer file.Close()
	for _, i := range soak.Rand(t).Perm(tensors) {
		must(t, readAt(file, content[i*tensor:][:tensor], int64(i*tensor)))
	}
	if got := counts.bytes.Load(); got != int64(len(content)) {
		t.Errorf("%d bytes were downloaded for %d", got, len(content))
	}
}

func TestAModelIsLoadedInLargeRequests(t *testing.T) {
	const layers, size = 16, 16 * benchLayerSize
	_, m, counts := mountCounted(t, map[string][]byte{modelKey: make([]byte, size)}, "--read-only")
	m.raiseReadAhead()
	must(t, llamaTensors(layers, benchLayerSize).load(m.dir))
	if gets, got := counts.gets.Load(), counts.bytes.Load(); gets > 60 || got > size*11/10 {
		t.Errorf("%d requests for %d bytes of %d", gets, got, size)
	}
}

func TestScatteredReadsDownloadLittleElse(t *testing.T) {
	const size, reads = 128 << 20, 24
	content := make([]byte, size)
	_, m, counts := mountCounted(t, map[string][]byte{"table": content}, "--read-only")
	m.raiseReadAhead()
	file, err := os.Open(m.path("table"))
	must(t, err)
	defer file.Close()
	for i := int64(1); i <= reads; i++ {
		must(t, readAt(file, content[:1<<20], i*37<<20%size))
		limit := i << 20
		if limit >= size/16 {
			limit *= 2
		}
		// Opening fetches the start, and the kernel may split a read.
		if got := counts.bytes.Load(); got > limit*5/4+2<<20 {
			t.Fatalf("%d KiB were downloaded for %d MiB", got>>10, i)
		}
	}
}

func TestASequentialReaderSendsLargeRequests(t *testing.T) {
	content := pattern(128 << 20)
	_, m, counts := mountCounted(t, map[string][]byte{"large": content})
	if must(t, m.readUncached("large", content)); counts.gets.Load() > 45 {
		t.Errorf("%d requests for 128 MiB", counts.gets.Load())
	}
}

func TestSequentialReadersDoNotEvictEachOthersReadAhead(t *testing.T) {
	content, objects := pattern(24<<20), map[string][]byte{}
	for i := range 16 {
		objects[fmt.Sprint(i)] = content
	}
	for _, cacheSize := range []string{"1048576", "134217728"} {
		_, m, counts := mountCounted(t, objects, "--cache-size", cacheSize)
		var readers errgroup.Group
		for key := range objects {
			readers.Go(func() error { return m.readUncached(key, content) })
		}
		must(t, readers.Wait())
		if got, all := counts.bytes.Load(), int64(16*len(content)); got > all*12/10 {
			t.Errorf("with a cache of %s, %d bytes were downloaded for %d", cacheSize, got, all)
		}
	}
}

func TestTheBlockCacheYieldsItsSpaceToWrites(t *testing.T) {
	const cacheSize = 8 << 20
	dir := cacheDir(t)
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=0777"))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	content := pattern(3 * cacheSize)
	_, m, _ := mountCounted(t, map[string][]byte{"large": content}, "--cache-dir", dir, "--cache-size", fmt.Sprint(cacheSize))
	wantFull := func() {
		t.Helper()
		var disk unix.Statfs_t
		must(t, unix.Statfs(dir, &disk))
		if used := int64(disk.Blocks-disk.Bfree) * disk.Bsize; used > cacheSize || used < cacheSize/2 {
			t.Errorf("%d bytes of %d are used", used, cacheSize)
		}
	}
	must(t, m.readUncached("large", content))
	wantFull()
	file, err := os.Create(m.path("new"))
	must(t, err)
	_, err = file.Write(content[:cacheSize*3/4])
	must(t, errors.Join(err, m.readUncached("large", content)))
	wantFull()
	must(t, file.Close())
}

func TestATreeWalkOnAReadOnlyMountNeedsFewRequests(t *testing.T) {
	objects, want := map[string][]byte{"0/empty/": nil, "0/1": nil, "0/hidden//file": nil}, []string{"0/empty", "0/hidden"}
	for i := range 6 {
		want = append(want, fmt.Sprint(i))
		for j := range 50 {
			dir := fmt.Sprintf("%d/%d", i, j)
			want, objects[dir+".txt"] = append(want, dir, dir+".txt"), nil
			for k := range 8 {
				want, objects[fmt.Sprint(dir, "/", k)] = append(want, fmt.Sprint(dir, "/", k)), nil
			}
		}
	}
	slices.Sort(want)
	for _, backward := range []bool{false, true} {
		_, m, counts := mountCounted(t, objects, "--read-only")
		for range 2 {
			if got := walk(t, m.dir, "", backward); !slices.Equal(got, want) {
				t.Errorf("it finds %d entries, want %d", len(got), len(want))
			}
		}
		if got := counts.lists.Load(); got > 10 {
			t.Errorf("backward %t: %d requests", backward, got)
		}
	}
}

// walk returns the sorted paths below a directory.
func walk(t *testing.T, root, dir string, backward bool) (paths []string) {
	entries, err := os.ReadDir(filepath.Join(root, dir))
	must(t, err)
	if backward {
		slices.Reverse(entries)
	}
	for _, e := range entries {
		if paths = append(paths, filepath.Join(dir, e.Name())); e.Type() == fs.ModeDir {
			paths = append(paths, walk(t, root, filepath.Join(dir, e.Name()), backward)...)
		}
	}
	slices.Sort(paths)
	return paths
}

func TestBucketOptionsReachEveryRequest(t *testing.T) {
	s, f := startFakeS3(t)
	var check http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		query := r.URL.Query()
		creates := r.Method == http.MethodPut && !query.Has("uploadId") || query.Has("uploads")
		isEncrypted := r.Header.Get("X-Amz-Server-Side-Encryption") == "aws:kms" && r.Header.Get("X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id") == "alias/team"
		if creates != isEncrypted || !strings.Contains(r.Header.Get("Authorization"), "x-amz-request-payer") {
			t.Errorf("%s %s has the headers %v", r.Method, r.URL, r.Header)
		}
		f.serve(w, r)
	}
	f.fault.Store(&check)
	m := start(t, s, startEndpoint(t, s.Credentials), "--sse-kms-key-id", "alias/team", "--requester-pays")
	must(t, m.shell("mkdir a; echo x >a/small; head -c 9M /dev/zero >a/large; mv a b; cat b/small; rm -r b"))
}

func TestAPublicBucketNeedsNoCredential(t *testing.T) {
	s, f := startFakeS3(t)
	f.put("file", []byte("public"), "")
	var check http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			t.Error("a request is signed")
		}
		f.serve(w, r)
	}
	f.fault.Store(&check)
	start(t, s, &endpoint{}, "--anonymous", "--read-only").wantContent("file", "public")
	if private := launch(t, startServer(t), &endpoint{}, "--anonymous"); private.wait(testTimeout) != exitCredentialRefused || !strings.Contains(private.stderr.String(), "anonymous") {
		t.Errorf("a private bucket: %s", private.stderr)
	}
}
