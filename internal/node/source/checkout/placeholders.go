package checkout

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// placeholdersFile is in the .git of a checkout that has Placeholders, so it stays with a base that is stored.
	placeholdersFile = ".git/placeholders"
	// maxPlaceholders limits each of its lists, and maxNoteBytes what is read of such a file.
	maxPlaceholders, maxNoteBytes = 20, 1 << 20
)

// Placeholders are the first few paths of a checkout that lack their content, as after `git clone` without git-lfs.
type Placeholders struct {
	Pointers   []string `json:"pointers,omitempty"`
	Submodules []string `json:"submodules,omitempty"`
}

func (j *job) findPlaceholders(ctx context.Context) (found Placeholders, _ error) {
	tree, err := openTree(j.dir("work"))
	if err != nil {
		return found, storageError("open the checkout", err)
	}
	defer tree.Close()
	if j.writable { // otherwise they have been replaced, or the caller has asked for them
		pointers, err := j.findPointers(ctx, tree)
		if err != nil {
			return found, err
		}
		for _, file := range pointers[:min(len(pointers), maxPlaceholders)] {
			found.Pointers = append(found.Pointers, file.path)
		}
	}
	if _, err := tree.Lstat(".gitmodules"); err != nil {
		return found, nil //nolint:nilerr // there are no submodules
	}
	entries := nulSeparated{visit: func(entry string) {
		const submoduleMode = "160000 "
		if _, path, _ := strings.Cut(entry, "\t"); strings.HasPrefix(entry, submoduleMode) && len(found.Submodules) < maxPlaceholders {
			found.Submodules = append(found.Submodules, path)
		}
	}, max: j.store.config.Limits.Inodes}
	err = j.gitTo(ctx, &entries, "-C", "tree", "ls-files", "-z", "--stage")
	return found, err
}

// ReadPlaceholders returns those of the checkout in dir that still lack their content in files, which is that checkout or
// a copy of it.
func ReadPlaceholders(dir string, files *os.Root) (p Placeholders) {
	_ = readNote(dir, placeholdersFile, &p) // they are only reported
	p.Pointers = slices.DeleteFunc(p.Pointers, func(path string) bool {
		_, isPointer := readPointer(files, path)
		return !isPointer
	})
	p.Submodules = slices.DeleteFunc(p.Submodules, func(path string) bool { return !isEmptyDir(files, path) })
	return p
}

func isEmptyDir(root *os.Root, path string) bool {
	dir, err := root.OpenFile(path, unix.O_DIRECTORY, 0)
	if err != nil {
		return false
	}
	defer dir.Close()
	_, err = dir.Readdirnames(1)
	return errors.Is(err, io.EOF)
}

// writeNotes follows the cleanup of .git.
func (j *job) writeNotes() error {
	notes := map[string]any{}
	if j.lfsSample != (lfsSample{}) {
		notes[lfsSampleFile] = j.lfsSample
	}
	if len(j.placeholders.Pointers)+len(j.placeholders.Submodules) > 0 {
		notes[placeholdersFile] = j.placeholders
	}
	for name, note := range notes {
		text, _ := json.Marshal(note) // cannot fail
		if err := os.WriteFile(j.dir("out/tree/"+name), text, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// readNote decodes a file of writeNotes, if the checkout in dir has it.
func readNote(dir, name string, into any) error {
	file, err := os.OpenInRoot(dir, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer file.Close()
	return json.NewDecoder(io.LimitReader(file, maxNoteBytes)).Decode(into)
}
