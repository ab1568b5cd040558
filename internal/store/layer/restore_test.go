package layer_test

import (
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

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
)

// record is an entry of an archive, for an encoder that checks nothing.
type record struct {
	parent, name, target string // parent has a slash before each component
	flags, mode, uid     uint64
	nanos, size, link    uint64
	xattr                [2]string
	ranges               [][2]uint64 // the offset and length of each
}

const (
	header   = `{"base":{"kind":"empty"}}`
	repeated = 8
	// capSetUID is cap_setuid=ep as a struct vfs_cap_data. The kernel itself would refuse an invalid value.
	capSetUID = "\x01\x00\x00\x02" + "\x80\x00\x00\x00\x00\x00\x00\x00" + "\x00\x00\x00\x00\x00\x00\x00\x00"
)

func file(parent, name string) record {
	return record{parent: parent, name: name, mode: unix.S_IFREG | 0o644}
}

func dir(parent, name string) record {
	return record{parent: parent, name: name, mode: unix.S_IFDIR | 0o755}
}
func root() record { return dir("", "") }

func symlink(name, target string) record {
	return record{name: name, target: target, mode: unix.S_IFLNK | 0o777}
}

func withXattr(r record, name, value string) record {
	r.xattr = [2]string{name, value}
	return r
}

func sparse(size uint64, ranges ...[2]uint64) record {
	return record{name: "f", mode: unix.S_IFREG, size: size, ranges: ranges}
}

func encode(values ...any) (b []byte) {
	for _, value := range values {
		switch value := value.(type) {
		case string:
			b = append(append(b, encode(len(value))...), value...)
		case int:
			b = binary.AppendUvarint(b, uint64(value))
		case uint64:
			b = binary.AppendUvarint(b, value)
		}
	}
	return b
}

func rawArchive(header string, records ...record) []byte {
	b := append([]byte("node-mounts layer 3\n"), encode(header)...)
	for _, r := range records {
		b = append(b, encode(len(r.parent)+1, r.name, r.flags, r.mode, r.uid, 0, 5, r.nanos, r.size, r.link, 0, r.target, min(len(r.xattr[0]), 1))...)
		if r.xattr[0] != "" {
			b = append(b, encode(r.xattr[0], r.xattr[1])...)
		}
		for _, data := range r.ranges {
			b = append(append(b, encode(data[1], data[0])...), strings.Repeat("y", int(min(data[1], 4<<20)))...)
		}
		if r.size > 0 && r.flags&repeated == 0 {
			b = append(b, 0)
		}
	}
	return append(b, 0)
}

func archiveOf(records ...record) []byte {
	return rawArchive(header, append([]record{root()}, records...)...)
}

func validArchive() []byte {
	return archiveOf(withXattr(dir("", "d"), "trusted.overlay.redirect", "/x/y"),
		record{parent: "/d", name: "f", mode: unix.S_IFREG | 0o6755, size: 9000, link: 1, ranges: [][2]uint64{{0, 5}, {8192, 5}}},
		record{parent: "/d", name: "s", mode: unix.S_IFLNK, target: "../../outside/secret", link: 2},
		record{name: "e", mode: unix.S_IFDIR | 0o4755}, record{name: "gone", mode: unix.S_IFCHR},
		record{name: "l", mode: unix.S_IFREG, size: 9000, link: 1, flags: repeated},
		record{name: "ls", mode: unix.S_IFLNK, target: "x", link: 2, flags: repeated})
}

// hostileArchives aim at "../outside/secret" (see restoreBeside).
func hostileArchives() map[string][]byte {
	var deep []record
	for depth := range 17 {
		deep = append(deep, dir(strings.Repeat("d", 256*depth), strings.Repeat("d", 255)))
	}
	linked := record{name: "f", mode: unix.S_IFREG, link: 1}
	return map[string][]byte{
		"nothing":                        nil,
		"no header":                      rawArchive("", root()),
		"no entries":                     rawArchive(header),
		"another version":                bytes.Replace(archiveOf(), []byte("layer 3"), []byte("layer 4"), 1),
		"a missing first archive":        rawArchive(`{"parent":"sha256:00"}`, root()),
		"data after the end":             append(archiveOf(), 0),
		"an endless number":              append(rawArchive(header)[:21+len(header)], bytes.Repeat([]byte{0x80}, 100)...),
		"a slash":                        archiveOf(file("", "../outside/new")),
		"a NUL":                          archiveOf(dir("", "d"), file("", "d\x00f")),
		"the parent":                     archiveOf(dir("", "..")),
		"a dot":                          archiveOf(dir("", ".")),
		"a second root":                  archiveOf(root()),
		"no root":                        rawArchive(header, file("", "f")),
		"a file as the root":             rawArchive(header, file("", "")),
		"a missing parent":               archiveOf(file("/d", "f")),
		"half a parent":                  archiveOf(dir("", "dd"), file("/d", "f")),
		"a file as a parent":             archiveOf(file("", "f"), file("/f", "g")),
		"a write through a symlink":      archiveOf(symlink("s", "../outside"), file("/s", "new")),
		"a file over a symlink":          archiveOf(symlink("s", "../outside/secret"), file("", "s")),
		"a directory over a symlink":     archiveOf(symlink("s", "../outside"), dir("", "s"), file("/s", "new")),
		"a symlink without a target":     archiveOf(symlink("s", "")),
		"a symlink with a NUL":           archiveOf(symlink("s", "a\x00")),
		"a long symlink":                 archiveOf(symlink("s", strings.Repeat("x", 4096))),
		"a link to nothing":              archiveOf(record{name: "l", mode: unix.S_IFREG, link: 1, flags: repeated}),
		"a link to a directory":          archiveOf(record{name: "d", mode: unix.S_IFDIR, link: 1}),
		"two files as one link":          archiveOf(record{name: "a", mode: unix.S_IFREG, link: 1}, linked),
		"a duplicate directory":          archiveOf(dir("", "d"), dir("", "d")),
		"another order":                  archiveOf(file("", "b"), file("", "a")),
		"a block device":                 archiveOf(record{name: "b", mode: unix.S_IFBLK}),
		"an invalid owner":               archiveOf(record{name: "f", mode: unix.S_IFREG, uid: 1<<32 - 1}),
		"an invalid time":                archiveOf(record{name: "f", mode: unix.S_IFREG, nanos: unix.UTIME_NOW}),
		"a capability":                   archiveOf(withXattr(file("", "f"), "security.capability", capSetUID)),
		"an invalid ACL":                 archiveOf(withXattr(file("", "f"), "system.posix_acl_access", "x")),
		"an attribute through a symlink": archiveOf(withXattr(symlink("s", "../outside/secret"), "user.a", "x")),
		"a huge attribute":               archiveOf(withXattr(file("", "f"), "user.a", strings.Repeat("x", 20_000))),
		"an opaque root":                 rawArchive(header, withXattr(root(), "trusted.overlay.opaque", "y")),
		"a redirect to the outside":      archiveOf(withXattr(dir("", "d"), "trusted.overlay.redirect", "/../outside")),
		"a relative redirect with a dir": archiveOf(withXattr(dir("", "d"), "trusted.overlay.redirect", "a/b")),
		"a redirect of a file":           archiveOf(withXattr(file("", "f"), "trusted.overlay.redirect", "/a")),
		"a metacopy":                     archiveOf(withXattr(file("", "f"), "trusted.overlay.metacopy", "")),
		"a file handle":                  archiveOf(withXattr(dir("", "d"), "trusted.overlay.origin", "x")),
		"a negative size":                archiveOf(sparse(1 << 63)),
		"data beyond the size":           archiveOf(sparse(10, [2]uint64{10, 1})),
		"overlapping data":               archiveOf(sparse(10, [2]uint64{0, 2}, [2]uint64{1, 1})),
		"a long name":                    archiveOf(file("", strings.Repeat("n", 256))),
		"a long path":                    archiveOf(deep...),
	}
}

// restoreBeside restores f, and checks that neither its result nor the files next to it are harmful.
func restoreBeside(t *testing.T, f layer.File) error {
	t.Helper()
	const limit = 2 << 20
	root := t.TempDir()
	create(t, root, "layer/", "outside/secret")
	before := readTree(t, root)
	used, restoreErr := layer.Restore(t.Context(), []layer.File{f}, openRoot(t, root+"/layer"), layer.RestoreOptions{Owner: testOwner(), Reserve: func(bytes int64) error {
		if bytes > limit {
			return unix.EDQUOT
		}
		return nil
	}})
	if restoreErr != nil && strings.Contains(restoreErr.Error(), root) {
		t.Errorf("the message has a path of the node: %v", restoreErr)
	}
	check(t, filepath.WalkDir(root+"/layer", func(path string, _ fs.DirEntry, _ error) error {
		var st unix.Stat_t
		if path == root+"/layer" || unix.Lstat(path, &st) != nil { // the path may be too long
			return nil
		}
		if st.Mode&unix.S_ISUID != 0 || (st.Mode&unix.S_ISGID != 0 && st.Mode&unix.S_IFMT != unix.S_IFDIR) || st.Rdev != 0 {
			t.Errorf("%q has the mode %o and the device %d", path, st.Mode, st.Rdev)
		}
		if restoreErr == nil && st.Blocks*512 > used {
			t.Errorf("%q has %d blocks, with %d bytes reported", path, st.Blocks, used)
		}
		return nil
	}))
	var secret unix.Stat_t
	check(t, unix.Stat(root+"/outside/secret", &secret))
	check(t, os.RemoveAll(root+"/layer"))
	delete(before, "layer/")
	if after := readTree(t, root); !maps.Equal(before, after) || secret.Nlink != 1 || secret.Mtim.Sec == 5 {
		t.Errorf("the outside changed from %v to %v; the secret has %d links and the time %v", before, after, secret.Nlink, secret.Mtim)
	}
	return restoreErr
}

func TestHostileArchivesAreDamagedAndTouchNothingOutside(t *testing.T) {
	check(t, restoreBeside(t, fileOf(validArchive())))
	for name, archive := range hostileArchives() {
		if err := restoreBeside(t, fileOf(archive)); !errors.Is(err, layer.ErrDamaged) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

type failingFile struct{}

func (failingFile) ReadAt([]byte, int64) (int, error) { return 0, unix.EIO }

func TestATruncatedArchiveIsDamagedUnlessTheStorageFailed(t *testing.T) {
	archive := validArchive()
	for size := 0; size < len(archive); size += 7 {
		if err := restoreBeside(t, fileOf(archive[:size])); !errors.Is(err, layer.ErrDamaged) {
			t.Errorf("%d of %d bytes: %v", size, len(archive), err)
		}
	}
	if err := restoreBeside(t, layer.File{ReaderAt: failingFile{}, Size: 100}); !errors.Is(err, unix.EIO) || errors.Is(err, layer.ErrDamaged) {
		t.Errorf("after EIO: %v", err)
	}
}

func TestNothingIsUsedFromAChainWithAWrongDigestOrAGap(t *testing.T) {
	v := newView(t)
	for _, name := range []string{"a", "b", "c"} {
		create(t, v.path, name)
		v.save()
	}
	content, err := io.ReadAll(io.NewSectionReader(v.chain[0], 0, v.chain[0].Size))
	check(t, err)
	content[len(content)-3] = 'x'
	flipped := slices.Clone(v.chain)
	flipped[0].ReaderAt = bytes.NewReader(content)
	unused := writerFunc(func([]byte) (int, error) { return 0, errors.New("it was used") })
	for _, chain := range [][]layer.File{flipped, {v.chain[0], v.chain[2]}, v.chain[1:], nil} {
		_, restoreErr := layer.Restore(t.Context(), chain, openRoot(t, t.TempDir()), layer.RestoreOptions{})
		_, mergeErr := layer.Merge(t.Context(), io.Discard, nil, chain, nil)
		_, exportErr := layer.Export(t.Context(), unused, chain, false)
		diffErr := layer.Diff(t.Context(), chain, func(layer.Change) error { return errors.New("it was used") })
		_, lowerErr := layer.Merge(t.Context(), unused, &flipped[0], v.chain, nil)
		for i, err := range []error{restoreErr, mergeErr, exportErr, diffErr, lowerErr, layer.ExportFile(t.Context(), unused, chain, "a")} {
			if !errors.Is(err, layer.ErrDamaged) {
				t.Errorf("call %d returned %v", i, err)
			}
		}
	}
}

func TestLargeFilesAndManyEntriesStopAtTheReservation(t *testing.T) {
	scattered, many := sparse(1<<40), []record{}
	for i := range uint64(2100) {
		scattered.ranges, many = append(scattered.ranges, [2]uint64{i << 20, 1}), append(many, dir("", fmt.Sprintf("%04d", i)))
	}
	for name, records := range map[string][]record{"large": {sparse(1<<40, [2]uint64{0, 1 << 40})}, "scattered": {scattered}, "many": many} {
		if err := restoreBeside(t, fileOf(archiveOf(records...))); !errors.Is(err, unix.EDQUOT) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzArchive(f *testing.F) {
	f.Add(validArchive())
	for _, archive := range hostileArchives() {
		if len(archive) < 4<<10 {
			f.Add(archive)
		}
	}
	f.Fuzz(func(t *testing.T, archive []byte) {
		chain := []layer.File{fileOf(archive)}
		_, mergeErr := layer.Merge(t.Context(), io.Discard, &chain[0], chain, nil)
		_, exportErr := layer.Export(t.Context(), io.Discard, chain, false)
		for _, err := range []error{restoreBeside(t, chain[0]), mergeErr, exportErr} {
			if err != nil && !slices.ContainsFunc([]error{layer.ErrDamaged, layer.ErrTooLarge, unix.EDQUOT, unix.ENOSPC}, func(e error) bool { return errors.Is(err, e) }) {
				t.Error(err)
			}
		}
	})
}
