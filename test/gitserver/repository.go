// Package gitserver provides git repositories and real servers for tests: git-http-backend behind
// TLS, and OpenSSH's sshd, both on loopback.
package gitserver

import (
	"bytes"
	"compress/zlib"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Repository is a bare repository inside a directory that a server exports.
type Repository struct {
	Root string // the exported directory
	Name string // path below Root, and in URLs
	t    testing.TB
}

// NewRepository creates an empty repository.
func NewRepository(t testing.TB, root, name string) *Repository {
	t.Helper()
	r := &Repository{Root: root, Name: name, t: t}
	if err := os.MkdirAll(r.Dir(), 0o755); err != nil {
		t.Fatal(err)
	}
	r.Git("init", "--quiet", "--bare", "--initial-branch=main", ".")
	return r
}

// Dir returns the path of the repository.
func (r *Repository) Dir() string { return filepath.Join(r.Root, r.Name) }

// Git runs git in the repository and returns what it printed.
func (r *Repository) Git(args ...string) string {
	r.t.Helper()
	return r.GitWithStdin("", args...)
}

// GitWithStdin runs git in the repository with input on its standard input, and returns its output.
func (r *Repository) GitWithStdin(input string, args ...string) string {
	r.t.Helper()
	cmd := exec.Command("git", args...)
	cmd.Dir = r.Dir()
	cmd.Env = append(environment(),
		"GIT_AUTHOR_NAME=Ada", "GIT_AUTHOR_EMAIL=ada@example.org", "GIT_AUTHOR_DATE=2026-01-02T03:04:05Z",
		"GIT_COMMITTER_NAME=Ada", "GIT_COMMITTER_EMAIL=ada@example.org", "GIT_COMMITTER_DATE=2026-01-02T03:04:05Z")
	cmd.Stdin = strings.NewReader(input)
	var out, words bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &words
	if err := cmd.Run(); err != nil {
		r.t.Fatalf("git %q: %v\n%s", args, err, words.String())
	}
	return strings.TrimSuffix(out.String(), "\n")
}

func environment() []string {
	return []string{"PATH=/usr/bin:/bin", "HOME=/nonexistent", "GIT_CONFIG_NOSYSTEM=1", "GIT_CONFIG_GLOBAL=/dev/null", "LC_ALL=C"}
}

// Blob stores a content and returns its id.
func (r *Repository) Blob(content string) string {
	r.t.Helper()
	return r.object("blob", content)
}

// object writes an uncompressed loose object directly, because running git for each of thousands of
// objects is slow.
func (r *Repository) object(kind, content string) string {
	r.t.Helper()
	raw := fmt.Appendf(nil, "%s %d\x00%s", kind, len(content), content)
	id := fmt.Sprintf("%x", sha1.Sum(raw))
	dir := filepath.Join(r.Dir(), "objects", id[:2])
	var stored bytes.Buffer
	w, err := zlib.NewWriterLevel(&stored, zlib.NoCompression)
	if err == nil {
		_, err = w.Write(raw)
		err = errors.Join(err, w.Close(), os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, id[2:]), stored.Bytes(), 0o644))
	}
	if err != nil {
		r.t.Fatal(err)
	}
	return id
}

// Entry is one entry of a tree object. It is not validated.
type Entry struct {
	Mode, Name, ID string
}

// RawTree stores a tree object verbatim, even one that git would reject, and returns its ID.
func (r *Repository) RawTree(entries ...Entry) string {
	r.t.Helper()
	var raw strings.Builder
	for _, e := range entries {
		raw.WriteString(e.Mode + " " + e.Name + "\x00")
		id, err := hex.DecodeString(e.ID)
		if err != nil {
			r.t.Fatal(err)
		}
		raw.Write(id)
	}
	return r.object("tree", raw.String())
}

// Commit stores a commit of tree, points branch at it and returns its ID.
func (r *Repository) Commit(branch, tree string, parents ...string) string {
	r.t.Helper()
	args := []string{"commit-tree", tree, "-m", "a commit of " + tree}
	for _, p := range parents {
		args = append(args, "-p", p)
	}
	id := r.Git(args...)
	r.Git("update-ref", "refs/heads/"+branch, id)
	return id
}

// CommitFiles commits regular files, given as content by path. A trailing "*" in a path marks the
// file as executable.
func (r *Repository) CommitFiles(branch string, files map[string]string, parents ...string) string {
	r.t.Helper()
	index := filepath.Join(r.t.TempDir(), "index")
	run := func(input string, args ...string) string {
		cmd := exec.Command("git", args...)
		cmd.Dir = r.Dir()
		cmd.Env = append(environment(), "GIT_INDEX_FILE="+index)
		cmd.Stdin = strings.NewReader(input)
		out, err := cmd.Output()
		if err != nil {
			r.t.Fatalf("git %q: %v", args, err)
		}
		return strings.TrimSpace(string(out))
	}
	var lines strings.Builder
	for name, content := range files {
		mode := "100644"
		if plain, executable := strings.CutSuffix(name, "*"); executable {
			mode, name = "100755", plain
		}
		lines.WriteString(mode + " " + r.Blob(content) + "\t" + name + "\n")
	}
	run(lines.String(), "update-index", "--add", "--index-info")
	return r.Commit(branch, run("", "write-tree"), parents...)
}
