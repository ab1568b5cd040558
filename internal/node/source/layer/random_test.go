package layer_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
)

// mutator applies random operations to a tree. It uses few names, so that they collide.
type mutator struct {
	*rand.Rand
	root string
	// tenant enables what a base cannot have, or what a snapshot drops.
	tenant bool
}

func (m mutator) name() string {
	names := []string{"a", "b", "c", "a.b"}
	if m.IntN(4) == 0 {
		names = []string{".wh.a", ".wh..wh..opq", ".wh..opq", ".wh.", ".wh..", "\xff\n é=", "a!", strings.Repeat("n", 255)}
	}
	return names[m.IntN(len(names))]
}

// existing returns a random entry, or a random directory. The result may be the root.
func (m mutator) existing(wantDir bool) string {
	path := m.root
	for depth := 0; depth < 4 && (m.IntN(3) > 0 || (depth == 0 && !wantDir)); depth++ {
		entries, _ := os.ReadDir(path)
		if len(entries) == 0 {
			break
		}
		e := entries[m.IntN(len(entries))]
		if wantDir && !e.IsDir() {
			continue
		}
		if path += "/" + e.Name(); !e.IsDir() {
			break
		}
	}
	return path
}

func (m mutator) content() []byte {
	size := []int{0, 1, 1, 1, 512, 5000}[m.IntN(6)]
	if m.IntN(100) == 0 {
		size = 300_000
	}
	return []byte(strings.Repeat("x", size)[min(size, 1):] + "ab"[m.IntN(2):][:min(size, 1)])
}

// mutate applies one operation. Many fail, for example because the name exists, and that is fine.
func (m mutator) mutate() {
	old, fresh := m.existing(false), m.existing(true)+"/"+m.name()
	info, err := os.Lstat(old)
	if err != nil {
		panic(err)
	}
	op := m.IntN(20)
	if !m.tenant || old == m.root {
		op = m.IntN(8)
	}
	switch op {
	case 0, 1, 2, 3:
		_ = os.Mkdir(fresh, 0o755)
	case 4, 5, 6:
		if _, err := os.Lstat(fresh); err != nil {
			_ = os.WriteFile(fresh, m.content(), 0o644)
		}
	case 7:
		_ = os.Symlink([]string{"a", "../b", "/missing", strings.Repeat("\xfe", 300)}[m.IntN(4)], fresh)
	case 8:
		if info.Mode().IsRegular() {
			_ = os.WriteFile(old, m.content(), 0)
		}
	case 9:
		if info.Mode().IsRegular() || info.IsDir() {
			_ = unix.Chmod(old, []uint32{0o644, 0o755, 0, 0o1777, 0o4755}[m.IntN(5)])
		}
	case 10:
		if info.Mode().IsRegular() || info.Mode()&os.ModeSymlink != 0 {
			_ = os.Link(old, fresh)
		}
	case 11:
		_ = os.RemoveAll(old)
	case 12:
		if _ = os.RemoveAll(old); m.IntN(2) == 0 {
			_ = os.Mkdir(old, 0o755)
		} else {
			_ = os.WriteFile(old, m.content(), 0o644)
		}
	case 13:
		_ = os.Remove(old)
		_ = unix.Mknod(old, []uint32{unix.S_IFIFO, unix.S_IFSOCK, unix.S_IFCHR}[m.IntN(3)]|0o600, int(unix.Mkdev(1, 3)))
	case 14:
		times := unix.Timespec{Sec: m.Int64N(1<<33) - 1<<30, Nsec: m.Int64N(1e9)}
		_ = unix.UtimesNanoAt(unix.AT_FDCWD, old, []unix.Timespec{times, times}, unix.AT_SYMLINK_NOFOLLOW)
	case 15:
		_ = unix.Renameat2(unix.AT_FDCWD, old, unix.AT_FDCWD, m.existing(false), unix.RENAME_EXCHANGE)
	case 16:
		if unix.Rename(old, fresh) == nil {
			_ = unix.Rename(fresh, old)
		}
	case 17:
		_ = unix.Rename(old, old[:strings.LastIndex(old, "/")+1]+m.name())
	default:
		_ = unix.Rename(old, fresh)
	}
}

// naiveDiff compares two whole trees.
func naiveDiff(before, after tree) (lines []string) {
	deleted := "\x00"
	for _, path := range allPaths(before, after) {
		was, existed := before[path]
		is, exists := after[path]
		switch {
		case strings.HasPrefix(path, deleted):
		case !exists:
			lines = append(lines, "D "+path)
			if strings.HasSuffix(path, "/") {
				deleted = path
			}
		case !existed:
			lines = append(lines, "A "+path)
		case was.mode != is.mode || was.content != is.content:
			lines = append(lines, "M "+path)
		}
	}
	return lines
}

func TestRandomChangesAreReportedAndSurviveGenerationsOfForks(t *testing.T) {
	seeds := uint64(6)
	if soak() {
		seeds = 300
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := mutator{Rand: rand.New(rand.NewPCG(seed, 0)), root: t.TempDir()}
			for range seed % 6 * 40 {
				m.mutate()
			}
			v := mountView(t, fsfreezetest.Mount(t, "64M", "-I", "256"), "", m.root)
			before := readTree(t, v.path)
			for range 4 {
				m.root, m.tenant = v.path, true
				for range m.IntN(150) {
					m.mutate()
				}
				after := readTree(t, v.path)
				wantLines(t, v.diff(), naiveDiff(before, after)...)

				v = v.fork(v.write(v.options()))
				before = readTree(t, v.path)
				wantFork(t, after, before)
				wantNoPointlessWhiteouts(t, v)
			}
		})
	}
}

func wantNoPointlessWhiteouts(t *testing.T, fork *view) {
	t.Helper()
	base := readTree(t, fork.stack.Base.Path())
	for path, s := range readTree(t, fork.stack.Snapshot.Path()) {
		if s.mode&unix.S_IFMT != unix.S_IFCHR {
			continue
		}
		if base[path].mode == 0 && base[path+"/"].mode == 0 {
			t.Fatalf("the whiteout %q hides nothing", path)
		}
	}
}
