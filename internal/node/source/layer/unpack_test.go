package layer_test

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/node/source/layer"
)

func manifest(text string) tar.Header {
	return tar.Header{Typeflag: tar.TypeXGlobalHeader, PAXRecords: map[string]string{"comment": text}}
}

func validManifest() tar.Header { return manifest(`{"nodeMountsSnapshot":2,"base":{"kind":"empty"}}`) }

func file(name string) tar.Header { return tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: 0o644} }

func dir(name string) tar.Header { return tar.Header{Typeflag: tar.TypeDir, Name: name, Mode: 0o755} }

func symlink(name, target string) tar.Header {
	return tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target}
}

func link(name, target string) tar.Header {
	return tar.Header{Typeflag: tar.TypeLink, Name: name, Linkname: target}
}

func withRecord(h tar.Header, key, value string) tar.Header {
	h.PAXRecords = map[string]string{key: value}
	return h
}

func rawArchive(t testing.TB, headers ...tar.Header) []byte {
	t.Helper()
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, h := range headers {
		check(t, w.WriteHeader(&h))
		_, err := w.Write(bytes.Repeat([]byte("x"), int(h.Size)))
		check(t, err)
	}
	check(t, w.Close())
	return archive.Bytes()
}

func archiveOf(t testing.TB, headers ...tar.Header) []byte {
	t.Helper()
	return rawArchive(t, append([]tar.Header{validManifest(), dir("./")}, headers...)...)
}

// sparseArchive has a file of that size with ranges of data, each given as an offset and a length.
func sparseArchive(t testing.TB, size string, ranges ...[2]int64) []byte {
	t.Helper()
	var content []byte
	for _, r := range ranges {
		content, _ = binary.Append(content, binary.BigEndian, r)
		content = append(content, bytes.Repeat([]byte("y"), int(min(max(r[1], 0), 100)))...)
	}
	h := withRecord(tar.Header{Typeflag: 'H', Name: "f", Size: int64(len(content))}, "NODEMOUNTS.size", size)
	return bytes.Replace(archiveOf(t, h), bytes.Repeat([]byte("x"), len(content)), content, 1)
}

func validArchive(t testing.TB) []byte {
	t.Helper()
	return archiveOf(t, dir("d/"), file("d/.wh..wh..opq"),
		tar.Header{Typeflag: tar.TypeReg, Name: "d/f", Size: 600, ModTime: time.Unix(5, 5), Format: tar.FormatPAX},
		symlink("d/s", "../../outside/secret"), link("l", "d/f"), link("ls", "d/s"), file(".wh.gone"),
		withRecord(file(".wh.kept"), "NODEMOUNTS.role", "literal"))
}

// hostileArchives aim at "../outside/secret" (see unpackBeside).
func hostileArchives(t testing.TB) map[string][]byte {
	t.Helper()
	var deep []tar.Header
	for depth := range 257 {
		deep = append(deep, dir(strings.Repeat("d/", depth+1)))
	}
	// tar.Writer refuses to write the records of sparse files.
	sparse := file("f")
	sparse.PAXRecords = map[string]string{"GNU.xparse.size": "1099511627776", "GNU.xparse.numblocks": "1", "GNU.xparse.map": "0,0"}
	extended := archiveOf(t, file("é"))
	return map[string][]byte{
		"nothing":                        nil,
		"no manifest":                    rawArchive(t, file("f")),
		"no entries":                     rawArchive(t),
		"another version":                rawArchive(t, manifest(`{"nodeMountsSnapshot":3}`)),
		"a second manifest":              archiveOf(t, validManifest()),
		"data after the end":             append(archiveOf(t), 0),
		"dot-dot":                        archiveOf(t, file("../outside/new")),
		"dot-dot in a directory":         archiveOf(t, dir("d/"), file("d/../../outside/new")),
		"the parent":                     archiveOf(t, dir("../")),
		"the root":                       archiveOf(t, dir("./")),
		"an absolute path":               archiveOf(t, file("/new")),
		"a missing parent":               archiveOf(t, file("d/f")),
		"a file as a parent":             archiveOf(t, file("f"), file("f/g")),
		"a write through a symlink":      archiveOf(t, symlink("s", "../outside"), file("s/new")),
		"a file over a symlink":          archiveOf(t, symlink("s", "../outside/secret"), file("s")),
		"a directory over a symlink":     archiveOf(t, symlink("s", "../outside"), dir("s/"), file("s/new")),
		"a marker through a symlink":     archiveOf(t, symlink("s", "../outside"), file("s/.wh..wh..opq")),
		"a symlink without a target":     archiveOf(t, symlink("s", "")),
		"a long symlink":                 archiveOf(t, symlink("s", strings.Repeat("x", 4096))),
		"a link to the outside":          archiveOf(t, link("l", "../outside/secret")),
		"a link to an absolute path":     archiveOf(t, link("l", "/etc/passwd")),
		"a link through a symlink":       archiveOf(t, symlink("s", "../outside"), link("l", "s/secret")),
		"a link to a whiteout":           archiveOf(t, file(".wh.f"), link("l", "f")),
		"a link to a directory":          archiveOf(t, dir("d/"), link("l", "d")),
		"a link to itself":               archiveOf(t, link("l", "l")),
		"a duplicate file":               archiveOf(t, file("f"), file("f")),
		"a duplicate directory":          archiveOf(t, dir("d/"), dir("d/")),
		"a file and its whiteout":        archiveOf(t, file("f"), file(".wh.f")),
		"a whiteout of the parent":       archiveOf(t, file(".wh...")),
		"a whiteout of nothing":          archiveOf(t, dir("d/"), file("d/.wh.")),
		"a whiteout that is a symlink":   archiveOf(t, symlink(".wh.f", "x")),
		"a whiteout without its prefix":  archiveOf(t, withRecord(file("f"), "NODEMOUNTS.role", "whiteout")),
		"an opaque root":                 archiveOf(t, file(".wh..wh..opq")),
		"a character device":             archiveOf(t, tar.Header{Typeflag: tar.TypeChar, Name: "c"}),
		"a block device":                 archiveOf(t, tar.Header{Typeflag: tar.TypeBlock, Name: "b", Devmajor: 8}),
		"no root":                        rawArchive(t, validManifest(), file("f")),
		"a set-user-ID root":             rawArchive(t, validManifest(), tar.Header{Typeflag: tar.TypeDir, Name: "./", Mode: 0o4755}),
		"an invalid owner":               archiveOf(t, tar.Header{Typeflag: tar.TypeReg, Name: "f", Uid: 1<<32 - 1}),
		"a capability":                   archiveOf(t, withRecord(file("f"), "SCHILY.xattr.security.capability", "x")),
		"an invalid ACL":                 archiveOf(t, withRecord(file("f"), "SCHILY.xattr.system.posix_acl_access", "x")),
		"an attribute through a symlink": archiveOf(t, withRecord(symlink("s", "../outside/secret"), "SCHILY.xattr.user.a", "x")),
		"a negative size":                sparseArchive(t, "-1"),
		"data beyond the size":           sparseArchive(t, "10", [2]int64{10, 1}),
		"overlapping data":               sparseArchive(t, "10", [2]int64{0, 2}, [2]int64{1, 1}),
		"a negative length":              sparseArchive(t, "10", [2]int64{0, -1}),
		"missing data":                   sparseArchive(t, "1000000000", [2]int64{0, 1000000000}),
		"set-user-ID":                    archiveOf(t, tar.Header{Typeflag: tar.TypeReg, Name: "f", Mode: 0o4755}),
		"set-group-ID":                   archiveOf(t, tar.Header{Typeflag: tar.TypeReg, Name: "f", Mode: 0o2755}),
		"an extended attribute":          archiveOf(t, withRecord(dir("d/"), "SCHILY.xattr.trusted.overlay.redirect", "/x")),
		"a sparse file":                  bytes.ReplaceAll(archiveOf(t, sparse), []byte("xparse"), []byte("sparse")),
		"an old sparse file":             archiveOf(t, tar.Header{Typeflag: tar.TypeGNUSparse, Name: "f", Format: tar.FormatGNU}),
		"a long name":                    archiveOf(t, file(strings.Repeat("n", 256))),
		"a huge header":                  archiveOf(t, file(strings.Repeat("n", 100_000))),
		"endless extended headers":       slices.Concat(extended[:1536], bytes.Repeat(extended[1536:2560], 100), extended[2560:]),
		"deep nesting":                   archiveOf(t, deep...),
	}
}

// unpackBeside unpacks r, and checks that neither its result nor the files next to it are harmful.
func unpackBeside(t *testing.T, r io.Reader) error {
	t.Helper()
	const limit = 2 << 20
	root := t.TempDir()
	create(t, root, "layer/", "outside/secret")
	before := readTree(t, root)
	used, unpackErr := layer.Unpack(t.Context(), r, root+"/layer", layer.UnpackOptions{Owner: testOwner(), Reserve: func(bytes int64) error {
		if bytes > limit {
			return unix.EDQUOT
		}
		return nil
	}})
	if unpackErr != nil && strings.Contains(unpackErr.Error(), root) {
		t.Errorf("the message has a path of the node: %v", unpackErr)
	}
	check(t, filepath.WalkDir(root+"/layer", func(path string, _ fs.DirEntry, _ error) error {
		var st unix.Stat_t
		if path == root+"/layer" || unix.Lstat(path, &st) != nil { // the path may be too long
			return nil
		}
		if st.Mode&unix.S_ISUID != 0 || (st.Mode&unix.S_ISGID != 0 && st.Mode&unix.S_IFMT != unix.S_IFDIR) || st.Rdev != 0 {
			t.Errorf("%q has the mode %o and the device %d", path, st.Mode, st.Rdev)
		}
		if unpackErr == nil && st.Blocks*512 > used {
			t.Errorf("%q has %d blocks, with %d bytes reported", path, st.Blocks, used)
		}
		return nil
	}))
	var secret unix.Stat_t
	check(t, unix.Stat(root+"/outside/secret", &secret))
	check(t, os.RemoveAll(root+"/layer"))
	delete(before, "layer/")
	if after := readTree(t, root); !maps.Equal(before, after) || secret.Nlink != 1 || secret.Uid != 0 {
		t.Errorf("the outside changed from %v to %v; the secret has %d links and the owner %d", before, after, secret.Nlink, secret.Uid)
	}
	return unpackErr
}

func TestAValidArchiveIsReadToItsEnd(t *testing.T) {
	r := bytes.NewReader(validArchive(t))
	check(t, unpackBeside(t, iotest.DataErrReader(iotest.OneByteReader(r))))
	if r.Len() > 0 {
		t.Errorf("%d bytes were not read", r.Len())
	}
}

func TestHostileArchivesAreDamagedAndTouchNothingOutside(t *testing.T) {
	for name, archive := range hostileArchives(t) {
		t.Run(name, func(t *testing.T) {
			if err := unpackBeside(t, bytes.NewReader(archive)); !errors.Is(err, layer.ErrDamaged) {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestATruncatedArchiveIsDamagedUnlessTheStorageFailed(t *testing.T) {
	archive := validArchive(t)
	for size := 0; size <= len(archive); size += 256 {
		if err := unpackBeside(t, bytes.NewReader(archive[:size])); errors.Is(err, layer.ErrDamaged) != (size < len(archive)) {
			t.Errorf("%d of %d bytes: %v", size, len(archive), err)
		}
		err := unpackBeside(t, io.MultiReader(bytes.NewReader(archive[:size]), iotest.ErrReader(unix.EIO)))
		if !errors.Is(err, unix.EIO) || errors.Is(err, layer.ErrDamaged) {
			t.Errorf("EIO after %d bytes: %v", size, err)
		}
	}
}

func TestLargeFilesAndEndlessEntriesStopAtTheReservation(t *testing.T) {
	var large bytes.Buffer
	w := tar.NewWriter(&large)
	check(t, w.WriteHeader(new(validManifest())))
	check(t, w.WriteHeader(new(dir("./"))))
	check(t, w.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: "f", Size: 1 << 40}))
	if err := unpackBeside(t, &large); !errors.Is(err, unix.EDQUOT) {
		t.Errorf("a large file: %v", err)
	}

	var scattered [][2]int64
	for i := range int64(1000) {
		scattered = append(scattered, [2]int64{i << 20, 1})
	}
	if err := unpackBeside(t, bytes.NewReader(sparseArchive(t, "1099511627776", scattered...))); !errors.Is(err, unix.EDQUOT) {
		t.Errorf("one byte in each of many blocks: %v", err)
	}

	r, pipe := io.Pipe()
	defer func() { _ = r.Close() }()
	go func() {
		w := tar.NewWriter(pipe)
		_ = w.WriteHeader(new(validManifest())) // the next one fails too
		for i, h := 0, dir("./"); w.WriteHeader(&h) == nil; i++ {
			h = file(fmt.Sprint(i))
		}
	}()
	if err := unpackBeside(t, r); !errors.Is(err, unix.EDQUOT) {
		t.Errorf("endless entries: %v", err)
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(validArchive(f))
	for _, archive := range hostileArchives(f) {
		if len(archive) < 16<<10 {
			f.Add(archive)
		}
	}
	f.Fuzz(func(t *testing.T, archive []byte) {
		err := unpackBeside(t, bytes.NewReader(withChecksums(archive)))
		if err != nil && !errors.Is(err, layer.ErrDamaged) && !errors.Is(err, unix.EDQUOT) {
			t.Error(err)
		}
	})
}

// withChecksums corrects the checksums of headers, without which hardly any mutation would be parsed.
func withChecksums(archive []byte) []byte {
	archive = bytes.Clone(archive)
	for block := range slices.Chunk(archive, 512) {
		if len(block) < 512 || !bytes.HasPrefix(block[257:], []byte("ustar")) {
			continue
		}
		copy(block[148:], "        ")
		sum := 0
		for _, b := range block {
			sum += int(b)
		}
		copy(block[148:], fmt.Sprintf("%06o\x00", sum))
	}
	return archive
}
