package layer_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/test/mutator"
)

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
			m := mutator.Mutator{Rand: rand.New(rand.NewPCG(seed, 0)), Root: t.TempDir()}
			for range seed % 6 * 40 {
				m.Mutate()
			}
			v := mountView(t, fsfreezetest.Mount(t, "64M", "-I", "256"), "", m.Root)
			before := readTree(t, v.path)
			for range 4 {
				m.Root, m.Scope = v.path, mutator.Privileged
				for range m.IntN(150) {
					m.Mutate()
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
