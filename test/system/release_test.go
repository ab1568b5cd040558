package system_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
)

// newerMessage is in every refusal of a newer format.
const newerMessage = "a newer release"

// TestWhatEachReleaseHasStoredOpensWhole guards the promise of docs/explanation/compatibility.md. It uses the agent, the
// controllers and the CLI from outside, so that it holds however they restore files and keep copies.
func TestWhatEachReleaseHasStoredOpensWhole(t *testing.T) {
	t.Parallel()
	stores, err := filepath.Glob("testdata/releases/*/store.tar.zst")
	if err != nil || len(stores) == 0 {
		t.Fatalf("found no release: %v", err)
	}
	for _, store := range stores {
		release := filepath.Dir(store)
		t.Run(filepath.Base(release), func(t *testing.T) {
			t.Parallel()
			c, api := newWorkspaceCluster(t) // for each release, because they have the same namespaces
			createReleasePolicy(t, api)
			t.Run("store", func(t *testing.T) {
				t.Parallel()
				r := newReleaseWorld(t, c, api, storeNamespace, c.namespace(t, storeNamespace, agentRules()))
				storeIsAdopted(r, unpackFixture(t, store))
			})
			kubeconfig := c.namespace(t, nodeNamespace, agentRules())
			for name, story := range nodeStories(unpackFixture(t, release+"/node.tar.zst").fixtureFacts) {
				t.Run(name, func(t *testing.T) {
					t.Parallel()
					story(&oldNode{newReleaseWorld(t, c, api, nodeNamespace, kubeconfig), unpackFixture(t, release+"/node.tar.zst")})
				})
			}
		})
	}
}

// fixture is an unpacked archive of testdata/releases.
type fixture struct {
	fixtureFacts
	dir string
}

func unpackFixture(t *testing.T, archive string) fixture {
	f := fixture{dir: t.TempDir()}
	compressed, err := os.ReadFile(archive)
	must(t, err)
	decoder, err := zstd.NewReader(nil)
	must(t, err)
	defer decoder.Close()
	plain, err := decoder.DecodeAll(compressed, nil)
	must(t, err)
	must(t, os.WriteFile(f.dir+"/.tar", plain, 0o600))
	shell(t, f.dir, tarCommand+" -xf .tar store facts.json")
	facts, err := os.ReadFile(f.dir + "/facts.json")
	must(t, err)
	must(t, json.Unmarshal(facts, &f.fixtureFacts))
	return f
}

// mustShow compares the files in dir with one of the fixture's listings.
func (f fixture) mustShow(t *testing.T, dir, listing string) {
	t.Helper()
	want, exists := f.Listings[listing]
	if !exists {
		t.Fatalf("the fixture has no listing %s", listing)
	}
	mustHaveSameFiles(t, listing, listFiles(t, dir), want)
}

func mustHaveSameFiles(t *testing.T, what string, got, want []string) {
	t.Helper()
	without := func(lines, others []string) string {
		return strings.Join(slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return slices.Contains(others, line) }), "\n")
	}
	if !slices.Equal(got, want) {
		t.Fatalf("%s lacks\n%s\nand has instead\n%s", what, without(want, got), without(got, want))
	}
}

// mustKeepFields fails unless today's code has written all fields of a JSON object again, except for the named ones.
// That shows a field that the reader has ignored, and one that the old release would not find after a rollback.
func mustKeepFields(t *testing.T, what string, old, now map[string]any, except ...string) {
	t.Helper()
	for name, value := range old {
		if !slices.Contains(except, name) && !containsJSON(now[name], value, except) {
			t.Errorf("the field %q of %s is\n%v\nand was\n%v", name, what, now[name], value)
		}
	}
}

// containsJSON reports whether now is old, with any further fields and elements.
func containsJSON(now, old any, except []string) bool {
	switch old := old.(type) {
	case map[string]any:
		object, _ := now.(map[string]any)
		return !slices.ContainsFunc(slices.Collect(maps.Keys(old)), func(name string) bool {
			return !slices.Contains(except, name) && !containsJSON(object[name], old[name], except)
		})
	case []any:
		list, _ := now.([]any)
		return !slices.ContainsFunc(old, func(element any) bool {
			return !slices.ContainsFunc(list, func(other any) bool { return containsJSON(other, element, except) })
		})
	}
	return now == old
}

// commitNewerRecord commits the head of a directory again as a later release might, and returns the record's file.
func commitNewerRecord(t *testing.T, dir string) string {
	head := readRawHead(t, dir)
	number := int64(head["number"].(float64)) + 1
	head["format"], head["number"], head["packs"] = 1000, number, "are listed elsewhere"
	line, err := json.Marshal(head)
	must(t, err)
	file := fmt.Sprintf("%s/records/%d.json", dir, number)
	must(t, os.WriteFile(dir+"/next", bytes.Repeat(fmt.Appendf(nil, "%s\n\"sha256:%x\"\n", line, sha256.Sum256(line)), 2), 0o600))
	must(t, os.Rename(dir+"/next", file))
	return file
}
