// Package bundle builds the archive that `node-mounts debug` writes for bug reports.
//
// No credential may reach the archive, so nothing is copied wholesale and then redacted. A field
// is included only if a function here names it, and only if it is a name, a number, an
// enumerated value, or a message that our own code wrote (see Message). Text from other
// programs is dropped, or reduced to phrases from a fixed list.
package bundle

import (
	"archive/tar"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Bundle is a set of files in memory. Create one with New.
type Bundle struct {
	name    string
	created time.Time
	files   []file
	skipped []string
}

type file struct {
	name, description string
	body              []byte
}

// New returns an empty bundle. name is the top-level directory of its archive.
func New(name string, created time.Time) *Bundle { return &Bundle{name: name, created: created} }

// Add adds a file, which README.txt lists with its description. body is not filtered.
func (b *Bundle) Add(name, description string, body []byte) {
	b.files = append(b.files, file{name, description, body})
}

// AddJSON adds v as an indented JSON file. v is not filtered.
func (b *Bundle) AddJSON(name, description string, v any) {
	body, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		b.Skip(name, err)
		return
	}
	b.Add(name, description, append(body, '\n'))
}

// Skip notes in README.txt that a file could not be collected. It records only the causes of
// err, whose text may quote a server's URL or a credential plugin's output.
func (b *Bundle) Skip(name string, err error) {
	b.skipped = append(b.skipped, strings.Join(append([]string{name}, causes(err.Error())...), ": "))
}

// Len returns the number of files, not counting README.txt.
func (b *Bundle) Len() int { return len(b.files) }

func (b *Bundle) readme() []byte {
	var t strings.Builder
	fmt.Fprintf(&t, "%s, collected %s\n\n", b.name, b.created.UTC().Format(time.RFC3339))
	for _, f := range b.files {
		fmt.Fprintf(&t, "  %-24s %s\n", f.name, f.description)
	}
	t.WriteString(`
These files hold a fixed list of fields. No Secret was read. Environment variables,
commands, arguments, annotations, other Pods and text written by other programs are
omitted; "causes" lists the well-known phrases found in such text. Use kubectl logs and
kubectl describe to see the rest.

The files do contain labels and the names of Pods, nodes, images and home folders.
Review them before you share them.
`)
	if len(b.skipped) > 0 {
		t.WriteString("\nSkipped:\n  " + strings.Join(b.skipped, "\n  ") + "\n")
	}
	return []byte(t.String())
}

// Write writes the bundle to path: as a gzipped tar archive if path ends in .tar.gz or .tgz,
// otherwise as a directory. It returns an error matching fs.ErrExist if path exists.
func (b *Bundle) Write(path string) (err error) {
	files := append([]file{{name: "README.txt", body: b.readme()}}, b.files...)
	if !strings.HasSuffix(path, ".tar.gz") && !strings.HasSuffix(path, ".tgz") {
		return writeDir(path, files)
	}
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() {
		if err = errors.Join(err, out.Close()); err != nil {
			_ = os.Remove(path) // do not leave a partial archive
		}
	}()
	return b.archive(out, files)
}

func writeDir(dir string, files []file) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	for _, f := range files {
		if err := os.WriteFile(filepath.Join(dir, f.name), f.body, 0o600); err != nil {
			return err
		}
	}
	return nil
}

func (b *Bundle) archive(w io.Writer, files []file) error {
	packed := gzip.NewWriter(w)
	archive := tar.NewWriter(packed)
	for _, f := range files {
		head := &tar.Header{Typeflag: tar.TypeReg, Name: b.name + "/" + f.name, Mode: 0o600, Size: int64(len(f.body)), ModTime: b.created}
		if err := archive.WriteHeader(head); err != nil {
			return err
		}
		if _, err := archive.Write(f.body); err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), packed.Close())
}
