package checkout

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// This file replaces the pointers of Git LFS by their content (docs/design/mounts.md#git).

const (
	// maxPointerBytes is the limit of Git LFS.
	maxPointerBytes = 1024
	// batchSize and parallelDownloads are the defaults of git-lfs.
	batchSize, parallelDownloads = 100, 8
	// lfsSampleFile is in the .git of a checkout with LFS content. It has the lfsSample with which a credential is verified.
	lfsSampleFile = ".git/lfs-sample"
)

// lfsObject identifies the content of a file by its SHA-256.
type lfsObject struct {
	OID  string `json:"oid"`
	Size int64  `json:"size"`
}

// lfsFile is a pointer in the working tree.
type lfsFile struct {
	lfsObject
	path string
}

var lfsPointer = regexp.MustCompile(`\A\s*version https://(?:git-lfs|hawser)\.github\.com/spec/v1\r?\n((?:ext-.*\n)*)oid sha256:([0-9a-f]{64})\r?\nsize (\d{1,15})\s*\z`)

// findPointers returns the files that Git LFS manages, and that are pointers.
func (j *job) findPointers(ctx context.Context, tree *os.Root) (files []lfsFile, _ error) {
	paths := nulSeparated{visit: func(path string) {
		if object, isPointer := readPointer(tree, path); isPointer {
			files = append(files, lfsFile{lfsObject: object, path: path})
		}
	}, max: j.store.config.Limits.Inodes}
	err := j.gitTo(ctx, &paths, "-C", "tree", "ls-files", "-z", "--", ":(attr:filter=lfs)")
	return files, err
}

// readPointer parses a pointer. If an extension of git-lfs has converted the content, the object's OID is "".
func readPointer(tree *os.Root, path string) (_ lfsObject, isPointer bool) {
	info, err := tree.Lstat(path)
	if err != nil || !info.Mode().IsRegular() || info.Size() >= maxPointerBytes {
		return lfsObject{}, false
	}
	text, _ := tree.ReadFile(path)
	match := lfsPointer.FindSubmatch(text)
	if match == nil || len(match[1]) > 0 {
		return lfsObject{}, match != nil
	}
	size, _ := strconv.ParseInt(string(match[3]), 10, 64) // the pattern limits its digits
	return lfsObject{OID: string(match[2]), Size: size}, true
}

// nulSeparated is an io.Writer that visits each item of git's -z output.
type nulSeparated struct {
	visit func(item string)
	max   int64 // the items that may still follow

	rest []byte
}

func (n *nulSeparated) Write(p []byte) (int, error) {
	n.rest = append(n.rest, p...)
	for {
		item, rest, isComplete := bytes.Cut(n.rest, []byte{0})
		if len(item) > 2*unix.PathMax || n.max < 0 {
			return 0, errors.New("git lists more than the checkout has")
		}
		if !isComplete {
			return len(p), nil
		}
		n.visit(string(item))
		n.rest = rest
		n.max--
	}
}

// fetchLFS gives the pointers of a new checkout their content, and returns a sample, or the zero value if there are none.
func (j *job) fetchLFS(ctx context.Context) (lfsSample, error) {
	tree, err := openTree(j.dir("work"))
	if err != nil {
		return lfsSample{}, storageError("open the checkout", err)
	}
	defer tree.Close()
	files, err := j.findPointers(ctx, tree)
	if err != nil || len(files) == 0 {
		return lfsSample{}, err
	}
	j.setPhase(PhaseFetching)
	var configured tailBuffer
	_ = j.gitTo(ctx, &configured, "-C", "tree", "config", "--blob", j.revision+":.lfsconfig", "--get", "lfs.url") // it fails if there is none
	sample := lfsSample{URL: strings.TrimSpace(string(configured.buf)), Object: files[0].lfsObject}
	return sample, explainLFS(ctx, j.replacePointers(ctx, tree, files, sample.URL))
}

func (j *job) replacePointers(ctx context.Context, tree *os.Root, files []lfsFile, configuredURL string) error {
	if err := j.admitLFS(files); err != nil {
		return err
	}
	server, err := j.openLFSServer(ctx, configuredURL)
	if err != nil {
		return err
	}
	defer server.close()
	var paths bytes.Buffer
	for batch := range slices.Chunk(files, batchSize) { // the addresses of the downloads expire
		objects := make([]lfsObject, len(batch))
		for i, file := range batch {
			objects[i] = file.lfsObject
			paths.WriteString(file.path + "\x00")
		}
		actions, err := server.findDownloads(ctx, objects)
		if err != nil {
			return err
		}
		downloads, ctx := errgroup.WithContext(ctx)
		downloads.SetLimit(parallelDownloads)
		for _, file := range batch {
			downloads.Go(func() error { return j.download(ctx, server, actions[file.OID], tree, file) })
		}
		if err := downloads.Wait(); err != nil {
			return err
		}
	}
	// Without the filter of git-lfs, git would take the files for modified.
	cmd := j.command(ctx, noProtocols, "-C", "tree", "update-index", "--assume-unchanged", "-z", "--stdin")
	cmd.Stdin = &paths
	return j.run(ctx, cmd, localCommand, nil)
}

// admitLFS reserves the space for the content before any of it is downloaded.
func (j *job) admitLFS(files []lfsFile) error {
	written, err := measure(j.dir("work"))
	if err != nil {
		return storageError("measure the checkout", err)
	}
	total := written
	for _, file := range files {
		if file.OID == "" {
			return newError(Invalid, fmt.Sprintf("%+.60q needs an extension of git-lfs", file.path))
		}
		total.Bytes += file.Size
		if err := j.store.config.Limits.exceeded(total); err != nil {
			return err
		}
	}
	j.expected.Store(&total)
	return j.admit(written)
}

// download overwrites a pointer. It opens the file as git's user, so a planted link gives it no more access than git had.
func (j *job) download(ctx context.Context, server *lfsServer, action lfsAction, tree *os.Root, file lfsFile) error {
	body, err := server.get(ctx, action)
	if err != nil {
		return err
	}
	defer body.Close()
	var out *os.File
	err = j.asGitUser(func() (err error) {
		out, err = tree.OpenFile(file.path, os.O_WRONLY|os.O_TRUNC|unix.O_NONBLOCK, 0)
		return err
	})
	if err != nil {
		return storageError("write the checkout", err)
	}
	digest := sha256.New()
	size, err := io.Copy(io.MultiWriter(out, digest), io.LimitReader(body, file.Size+1))
	err = errors.Join(err, out.Close())
	_, isLocal := errors.AsType[*fs.PathError](err)
	switch {
	case isLocal:
		return storageError("write the checkout", err)
	case err != nil:
		return unreachableLFS(err)
	case size != file.Size || hex.EncodeToString(digest.Sum(nil)) != file.OID:
		return newError(Failed, fmt.Sprintf("the server has sent other content for %+.60q than its pointer names", file.path))
	}
	return nil
}

// lfsSample is one object of a checkout, and the lfs.url of its .lfsconfig or "". The zero value means no LFS content.
type lfsSample struct {
	URL    string    `json:"url"`
	Object lfsObject `json:"object"`
}

// verifyLFS checks that the job's credential may read the LFS content of a cached checkout, if that has any. A server can
// protect it better than the commit.
func (j *job) verifyLFS(ctx context.Context, key string) error {
	consumer := j.pod + " " + j.path
	found := j.store.Acquire(key, consumer)
	if found == nil {
		return newError(Unreachable, "the checkout was evicted during its check") // the next attempt clones it
	}
	defer j.store.Release(consumer)
	var sample lfsSample
	if err := readNote(found.Path, lfsSampleFile, &sample); err != nil || sample.Object.OID == "" {
		return storageError("read the checkout", err)
	}
	server, err := j.openLFSServer(ctx, sample.URL)
	if err == nil {
		defer server.close()
		_, err = server.findDownloads(ctx, []lfsObject{sample.Object})
	}
	return explainLFS(ctx, err)
}

// explainLFS says that an error concerns only the LFS content, and how to do without that.
func explainLFS(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && cause != nil {
		err = cause
	}
	e, isExplained := errors.AsType[*Error](err)
	if !isExplained {
		return err
	}
	explained := *e
	explained.Message = "fetching the files of Git LFS: " + e.Message + "; to mount their pointers instead, set lfsPointers, lfs_pointers or --lfs-pointers"
	return &explained
}
