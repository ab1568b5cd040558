package fscheck

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

func TestMain(m *testing.M) {
	Main()
	os.Exit(m.Run())
}

//soak:also filesystems
func TestADiskAndMemoryPass(t *testing.T) {
	for name, parent := range map[string]string{"disk": "", "memory": "/dev/shm"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			Check(t, Options{Dir: emptyFolder(t, parent), Seed: soak.Seed(t), Duration: 2 * time.Second})
		})
	}
}

func TestAnotherUserMakesTheCalls(t *testing.T) {
	dir := emptyFolder(t, "/dev/shm")
	if err := os.Chown(dir, 1234, 2345); err != nil {
		t.Fatal(err)
	}
	Check(t, Options{Dir: dir, Seed: 1, Duration: 100 * time.Millisecond, UID: 1234, GID: 2345})
	info, err := os.Stat(filepath.Join(dir, shared))
	if err != nil {
		t.Fatal(err)
	}
	if s := info.Sys().(*syscall.Stat_t); s.Uid != 1234 || s.Gid != 2345 {
		t.Errorf("files belong to %d:%d", s.Uid, s.Gid)
	}
}

// The test repeats each of these changes outside the checker, until the checker detects it.
func TestAnIncorrectResultIsDetected(t *testing.T) {
	for name, do := range map[string]func(dir string, r *rand.Rand) error{
		"a byte is altered": func(dir string, r *rand.Rand) error {
			path, data := pick(dir, r)
			return change(path, func(f *os.File) error {
				at := r.IntN(len(data))
				_, err := f.WriteAt([]byte{data[at] + 1}, int64(at))
				return err
			})
		},
		"a file is cut": func(dir string, r *rand.Rand) error {
			path, data := pick(dir, r)
			return os.Truncate(path, int64(len(data)-1))
		},
		"a file is gone": func(dir string, r *rand.Rand) error {
			path, _ := pick(dir, r)
			return os.Remove(path)
		},
		"two files are swapped": func(dir string, r *rand.Rand) error {
			a, _ := pick(dir, r)
			b, _ := pick(dir, r)
			return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE)
		},
		"an old version comes back": func(dir string, r *rand.Rand) error {
			path, data := pick(dir, r)
			await.SimulatedLatency(20 * time.Millisecond) // of a cache that writes back late
			return change(path, func(f *os.File) error {
				_, err := f.WriteAt(data, 0)
				return err
			})
		},
		"a file appears": func(dir string, _ *rand.Rand) error {
			return os.WriteFile(filepath.Join(dir, "stranger"), nil, 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := emptyFolder(t, "/dev/shm")
			inner := &recorder{TB: t}
			done := make(chan struct{})
			go func() {
				defer close(done)
				Check(inner, Options{Dir: dir, Seed: 1, Duration: 2 * time.Minute}) // it ends at the first failure
			}()
			r := rand.New(rand.NewPCG(1, 2))
			for {
				select {
				case <-done:
					if len(inner.errors) != 1 {
						t.Fatalf("%d failures: %q", len(inner.errors), inner.errors)
					}
					if !strings.Contains(inner.errors[0], "seed 1:") {
						t.Error("no seed in the message")
					}
					t.Log(inner.errors[0])
					return
				case <-time.After(30 * time.Millisecond):
					// The file may be gone by now; there will be others.
					_ = do(dir, r)
				}
			}
		})
	}
}

// recorder is a test that fails without consequences.
type recorder struct {
	testing.TB
	errors []string
}

func (r *recorder) Errorf(format string, args ...any) {
	r.errors = append(r.errors, fmt.Sprintf(format, args...))
}

func emptyFolder(t *testing.T, parent string) string {
	dir, err := os.MkdirTemp(parent, "fscheck")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// pick returns a file that is not empty, if there is one soon.
func pick(dir string, r *rand.Rand) (path string, data []byte) {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	err := await.Poll(ctx, "a file with content", func() error {
		var files []string
		_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				files = append(files, path)
			}
			return nil
		})
		if len(files) == 0 {
			return fs.ErrNotExist
		}
		path = files[r.IntN(len(files))]
		if data, _ = os.ReadFile(path); len(data) == 0 {
			return io.EOF
		}
		return nil
	})
	if err != nil {
		return filepath.Join(dir, "none"), []byte{0}
	}
	return path, data
}

func change(path string, do func(*os.File) error) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	return do(f)
}
