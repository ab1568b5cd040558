package diff_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/test/soak"
)

func TestAnIndexThatExpandsIsRefusedEarly(t *testing.T) {
	entry := strings.Repeat("\x00", 62+1)
	for name, index := range map[string]string{
		"a repeated name":     "DIRC\x00\x00\x00\x04\xff\xff\xff\xff" + entry + strings.Repeat("n", 1<<20) + "\x00" + strings.Repeat(entry+"\x00", 10_000),
		"a count without end": "DIRC\x00\x00\x00\x02\xff\xff\xff\xff" + strings.Repeat("\x00", 1<<20),
	} {
		v := openView(t, files{".git/HEAD": "", ".git/index": index, "new": ""}.create(t), nil)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		got, summary := changes(t, v.Base(), v, diff.WithoutIgnored)
		runtime.ReadMemStats(&after)
		wantLines(t, got, "A new")
		wantProblem(t, summary, `the Git index of "./" is`)
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 64<<20 {
			t.Errorf("%s has allocated %d bytes", name, allocated)
		}
	}
}

//soak:also workspaces
func TestDamageInGitsFilesHidesNoNewFile(t *testing.T) {
	p := newProject(t, ordinaryRepository)
	shell(t, p.dir+"/work", `git update-index --skip-worktree settings; git config 'remote.a "b\.url' 'c\d"'; git write-tree; cp .git/index ../v3
		git update-index --index-version 4`)
	work := readFiles(t, p.dir+"/work")
	originals := [][2]string{
		{".git/index", work[".git/index"]},
		{".git/index", stateOf(p.dir + "/v3").content},
		{".git/config", work[".git/config"]},
		{".gitattributes", work[".gitattributes"] + "[attr]a b\n\"c d\" a !e -f g=h\n"},
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range soak.Size(200, 20_000) {
		original := originals[random.IntN(len(originals))]
		damaged := []byte(original[1])
		for range 1 + random.IntN(4) {
			const special = "\x00\xff\x80\"\\[]=!- \n"
			at := random.IntN(len(damaged))
			damaged = slices.Replace(damaged, at, at+random.IntN(2), special[random.IntN(len(special))])
		}
		v := openView(t, files{original[0]: string(damaged), "new": "a\r\n"}.create(t), &p.base)
		text, summary := patch(t, v.Base(), v, diff.WithoutIgnored)
		if !strings.Contains(text, "+++ b/new\n") && !slices.Contains(summary.Missing.First, "new") {
			t.Fatalf("with %q in %s, the patch is\n%s", damaged, original[0], text)
		}
	}
}

// countingSource adds up the distinct chunks that are read.
type countingSource struct {
	pack.Source
	sizes map[pack.Digest]int
}

func (s countingSource) Get(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	data, err := s.Source.Get(ctx, d, buf)
	s.sizes[d] = len(data)
	return data, err
}

//soak:also workspaces
func TestThePatchOfOneLineReadsLittleBesideManyPackages(t *testing.T) {
	p := newProject(t, "put .gitignore node_modules; mkdir src; for i in $(seq 500); do seq $i 2000 >src/$i; done")
	packages := files{}
	for i := range soak.Size(2_000, 40_000) {
		packages[fmt.Sprint(i/20, "/", i)] = strings.Repeat(fmt.Sprintln(i), 500)
	}
	sizes := map[pack.Digest]int{}
	counted := func(tree layer.Tree) *layer.Tree {
		return &layer.Tree{Chunks: countingSource{tree.Chunks, sizes}, Root: tree.Root}
	}
	open := func(upper string) *view.View {
		v, err := view.Open(t.Context(), layer.Content{Changes: *counted(save(t, upper)), Base: counted(p.base)})
		check(t, err)
		return v
	}
	wantBytes := func(from, to *view.View, limit int) {
		t.Helper()
		clear(sizes)
		text, _ := patch(t, from, to, diff.WithoutIgnored)
		read := 0
		for _, size := range sizes {
			read += size
		}
		t.Logf("%d bytes were read before their compression", read)
		if read > limit || strings.Count(text, "diff --git") != 1 {
			t.Errorf("that is more than %d, for\n%s", limit, text)
		}
	}
	installed := t.TempDir()
	check(t, os.Rename(packages.create(t), installed+"/node_modules"))
	before := open(installed)
	shell(t, p.dir+"/work", "echo more >>src/1; git commit -am fix")
	edited := upperOf(t, p.dir+"/base", p.dir+"/work")
	check(t, os.Rename(installed+"/node_modules", edited+"/node_modules"))
	after := open(edited)

	wantBytes(before, after, 200_000)
	wantBytes(after.Base(), after, 200_000+70*len(packages)) // counting new ignored files reads their listings
}
