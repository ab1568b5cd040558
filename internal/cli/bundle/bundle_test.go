package bundle

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func sample() *Bundle {
	b := New("debug-x", time.Unix(1e9, 0))
	b.AddJSON("pod.json", "the Pod", map[string]string{"name": "x"})
	b.Add("agent.log", "the log", []byte("one\n"))
	b.Skip("node.json", errors.New("forbidden: https://a:CANARY@host\nsecond line"))
	b.AddJSON("broken.json", "what is none", func() {})
	return b
}

func TestTheReadmeListsCollectedAndSkippedFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "x.tar.gz")
	if err := sample().Write(path); err != nil {
		t.Fatal(err)
	}
	got := unpack(t, path)
	if len(got) != 3 || got["debug-x/agent.log"] != "one\n" || !strings.Contains(got["debug-x/pod.json"], `"name": "x"`) {
		t.Errorf("%v", got)
	}
	readme := got["debug-x/README.txt"]
	for _, want := range []string{"pod.json ", "the log", "node.json: forbidden\n", "broken.json\n"} {
		if !strings.Contains(readme, want) {
			t.Errorf("%q is not in %s", want, readme)
		}
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
	if err := sample().Write(path); !errors.Is(err, fs.ErrExist) {
		t.Errorf("over an old one: %v", err)
	}
	if len(unpack(t, path)) != 3 {
		t.Error("the old one is damaged")
	}
}

func TestABundleCanBeWrittenAsADirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "x")
	if err := sample().Write(dir); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(filepath.Join(dir, "agent.log")); err != nil || string(b) != "one\n" {
		t.Errorf("%q, %v", b, err)
	}
	if err := sample().Write(dir); !errors.Is(err, fs.ErrExist) {
		t.Errorf("over an old one: %v", err)
	}
}

func unpack(t *testing.T, path string) map[string]string {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for r := tar.NewReader(z); ; {
		head, err := r.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		files[head.Name] = string(b)
	}
}
