package layer_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// rawTree is a tree from an encoder that follows store-format.md, and checks nothing. Its digests are
// indexes, so that a fuzzer can refer to chunks. Unlike real ones, they can even form cycles. The last chunk is the root.
type rawTree [][]byte

func (r rawTree) Get(_ context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	i := int(binary.LittleEndian.Uint16(d[:]))
	if i == 0 || i > len(r) {
		return nil, pack.ErrDamaged
	}
	return append(buf[:0], r[i-1]...), nil
}

func digestOf(number int) pack.Digest { return pack.Digest{byte(number), byte(number >> 8)} }

func (r rawTree) tree() layer.Tree { return layer.Tree{Chunks: r, Root: digestOf(len(r))} }

func (r *rawTree) put(parts ...any) pack.Digest {
	*r = append(*r, encode(parts...))
	return digestOf(len(*r))
}

// encode writes a byte, a []byte and a digest as they are.
func encode(values ...any) (b []byte) {
	for _, value := range values {
		switch value := value.(type) {
		case byte:
			b = append(b, value)
		case []byte:
			b = append(b, value...)
		case pack.Digest:
			b = append(b, value[:]...)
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

func start(kind, level byte) []byte { return []byte{0xf5, 'N', 'M', kind, level} }

// record is an entry of a rawTree.
type record struct {
	name, target     string
	mode, uid, nanos uint64
	link             byte
	isFurtherName    bool
	xattr            [2]string
	size             uint64
	extents          [][2]uint64 // the gap and the length of each
	entries          []record
	// list replaces the extents or the entries, unless it is zero.
	list pack.Digest
}

func file(name string) record { return record{name: name, mode: unix.S_IFREG | 0o644} }

func dir(name string, entries ...record) record {
	return record{name: name, mode: unix.S_IFDIR | 0o755, entries: entries}
}

func listedDir(name string, list pack.Digest) record {
	return record{name: name, mode: unix.S_IFDIR | 0o755, list: list}
}

func symlink(name, target string) record {
	return record{name: name, target: target, mode: unix.S_IFLNK | 0o777}
}

func withXattr(r record, name, value string) record {
	r.xattr = [2]string{name, value}
	return r
}

func sparse(size uint64, extents ...[2]uint64) record {
	return record{name: "f", mode: unix.S_IFREG, size: size, extents: extents}
}

func (r *rawTree) entry(e record) []byte {
	const furtherName, inode, hasOwner, hasLink, hasXattrs = 1 << 3, 2 << 3, 1 << 5, 1 << 6, 1 << 7
	link := []byte{e.link, 0, 0, 0}
	switch {
	case e.isFurtherName:
		return encode(e.name, byte(furtherName), link)
	case e.mode == unix.S_IFCHR:
		return encode(e.name, byte(0))
	}
	flags, attributes := byte(inode|hasOwner), encode(e.mode, e.uid, 0, 10, e.nanos) // 10 is the zigzag of 5 seconds
	if e.link != 0 {
		flags, attributes = flags|hasLink, encode(attributes, link)
	}
	if e.xattr[0] != "" {
		flags, attributes = flags|hasXattrs, encode(attributes, 1, e.xattr[0], e.xattr[1], byte(0))
	}
	return encode(e.name, flags, attributes, r.body(e))
}

func (r *rawTree) leaf(entries ...record) pack.Digest {
	node := start('D', 0)
	for _, e := range entries {
		node = append(node, r.entry(e)...)
	}
	return r.put(node)
}

func (r *rawTree) body(e record) []byte {
	switch e.mode & unix.S_IFMT {
	case unix.S_IFLNK:
		return encode(e.target)
	case unix.S_IFREG:
		return r.content(e)
	case unix.S_IFDIR:
		if len(e.entries) > 0 {
			e.list = r.leaf(e.entries...)
		}
		if e.list.IsZero() {
			return []byte{0}
		}
		return encode(byte(2), e.list)
	}
	return nil
}

func (r *rawTree) content(e record) []byte {
	if e.size == 0 {
		return encode(0)
	}
	node, data, blocks := start('F', 0), uint64(0), uint64(0)
	chunks := map[uint64]pack.Digest{}
	for _, x := range e.extents {
		if chunks[x[1]].IsZero() {
			chunks[x[1]] = r.put(bytes.Repeat([]byte("y"), int(x[1])))
		}
		node = encode(node, x[0], x[1], chunks[x[1]])
		data, blocks = data+x[1], blocks+x[1]/4096+2
	}
	if e.list.IsZero() {
		e.list = r.put(node)
	}
	return encode(e.size, byte(2), e.list, data, blocks)
}

func headerWith(entries, bytes, diskBytes int64) string {
	return fmt.Sprintf(`{"base":{"kind":"empty"},"entries":%d,"bytes":%d,"diskBytes":%d}`, entries, bytes, diskBytes)
}

func roomyHeader() string { return headerWith(5000, 8<<20, 64<<20) }

// with returns the tree after adding its root chunk.
func (r *rawTree) with(header string, root record) rawTree {
	r.put(start('R', 1), header, r.entry(root))
	return *r
}

func rawRoot(header string, root record) rawTree { return new(rawTree).with(header, root) }
func treeOf(entries ...record) rawTree           { return rawRoot(roomyHeader(), dir("", entries...)) }

// treeWithList returns a tree whose root directory has the list that build adds.
func treeWithList(build func(r *rawTree) pack.Digest) rawTree {
	var r rawTree
	return r.with(roomyHeader(), listedDir("", build(&r)))
}

const separator = "\n--\n"

func (r rawTree) joined() []byte { return bytes.Join(r, []byte(separator)) }

func validTree() rawTree {
	var r rawTree
	first := r.leaf(withXattr(dir("d",
		record{name: "f", mode: unix.S_IFREG | 0o6755, size: 9000, link: 1, extents: [][2]uint64{{0, 5}, {8187, 5}}},
		record{name: "s", mode: unix.S_IFLNK, target: "../../outside/secret", link: 2},
	), "trusted.overlay.redirect", "/x/y"), record{name: "e", mode: unix.S_IFDIR | 0o4755})
	second := r.leaf(record{name: "gone", mode: unix.S_IFCHR}, record{name: "l", link: 1, isFurtherName: true}, record{name: "ls", link: 2, isFurtherName: true})
	return r.with(roomyHeader(), listedDir("", r.put(start('D', 1), "d", first, "gone", second)))
}

// capSetUID is cap_setuid=ep as a struct vfs_cap_data. The kernel itself would refuse an invalid value.
const capSetUID = "\x01\x00\x00\x02" + "\x80\x00\x00\x00\x00\x00\x00\x00" + "\x00\x00\x00\x00\x00\x00\x00\x00"

// hostileEntries aim at "../outside/secret" (see restoreBeside). Every reader refuses them.
func hostileEntries() map[string]rawTree {
	deep := dir(strings.Repeat("d", 255))
	for range 16 {
		deep = dir(deep.name, deep)
	}
	return map[string]rawTree{
		"a slash":                        treeOf(file("../outside/new")),
		"a NUL":                          treeOf(dir("d"), file("d\x00f")),
		"the parent":                     treeOf(dir("..")),
		"a dot":                          treeOf(dir(".")),
		"a second root":                  treeOf(dir("")),
		"a root with a name":             rawRoot(roomyHeader(), dir("d")),
		"a file as the root":             rawRoot(roomyHeader(), file("")),
		"a file over a symlink":          treeOf(symlink("s", "../outside/secret"), file("s")),
		"a directory over a symlink":     treeOf(symlink("s", "../outside"), dir("s", file("new"))),
		"a symlink without a target":     treeOf(symlink("s", "")),
		"a long symlink":                 treeOf(symlink("s", strings.Repeat("x", 4096))),
		"a link to nothing":              treeOf(record{name: "l", link: 1, isFurtherName: true}),
		"a link without a number":        treeOf(record{name: "l", isFurtherName: true}),
		"a link to a directory":          treeOf(record{name: "d", mode: unix.S_IFDIR, link: 1}),
		"two files as one link":          treeOf(record{name: "a", mode: unix.S_IFREG, link: 1}, record{name: "b", mode: unix.S_IFREG, link: 1}),
		"a duplicate directory":          treeOf(dir("d"), dir("d")),
		"another order":                  treeOf(file("b"), file("a")),
		"a block device":                 treeOf(record{name: "b", mode: unix.S_IFBLK}),
		"a character device":             treeOf(record{name: "c", mode: unix.S_IFCHR | 0o666}),
		"an unknown type":                treeOf(record{name: "u", mode: unix.S_IFMT}),
		"an invalid owner":               treeOf(record{name: "f", mode: unix.S_IFREG, uid: 1<<32 - 1}),
		"an invalid time":                treeOf(record{name: "f", mode: unix.S_IFREG, nanos: unix.UTIME_NOW}),
		"a capability":                   treeOf(withXattr(file("f"), "security.capability", capSetUID)),
		"a huge attribute":               treeOf(withXattr(file("f"), "user.a", strings.Repeat("x", 20_000))),
		"an opaque root":                 rawRoot(roomyHeader(), withXattr(dir(""), "trusted.overlay.opaque", "y")),
		"a redirect to the outside":      treeOf(withXattr(dir("d"), "trusted.overlay.redirect", "/../outside")),
		"a relative redirect with a dir": treeOf(withXattr(dir("d"), "trusted.overlay.redirect", "a/b")),
		"a redirect of a file":           treeOf(withXattr(file("f"), "trusted.overlay.redirect", "/a")),
		"a metacopy":                     treeOf(withXattr(file("f"), "trusted.overlay.metacopy", "")),
		"a file handle":                  treeOf(withXattr(dir("d"), "trusted.overlay.origin", "x")),
		"a negative size":                treeOf(sparse(1<<63, [2]uint64{0, 1})),
		"a long name":                    treeOf(file(strings.Repeat("n", 256))),
		"a long path":                    treeOf(deep),
		"a shared capability": treeWithList(func(r *rawTree) pack.Digest {
			shared := r.put(start('X', 0)[:4], 1, "security.capability", capSetUID)
			return r.put(start('D', 0), "f", byte(0xb0), unix.S_IFREG, 0, 0, 0, 0, 0, byte(1), shared, 0)
		}),
	}
}

// hostileChunks have a structure that every reader refuses.
func hostileChunks() map[string]rawTree {
	twoLeaves := func(key string, first, second record) rawTree {
		return treeWithList(func(r *rawTree) pack.Digest {
			return r.put(start('D', 1), first.name, r.leaf(first), key, r.leaf(second))
		})
	}
	doubling := func(r *rawTree) pack.Digest {
		list := r.leaf(file("f"))
		for range 100 {
			list = r.leaf(listedDir("a", list), listedDir("b", list))
		}
		return list
	}
	var bomb rawTree
	root := treeOf()[0]
	return map[string]rawTree{
		"nothing":                 {nil},
		"no header":               rawRoot("", dir("")),
		"the version 0":           {bytes.Replace(root, []byte("R\x01"), []byte("R\x00"), 1)},
		"data after the end":      {encode(root, 0)},
		"an endless number":       {encode(start('R', 1), bytes.Repeat([]byte{0x80}, 100))},
		"negative totals":         rawRoot(headerWith(1, -1, 1<<20), dir("")),
		"totals that overflow":    rawRoot(headerWith(1<<62, 1<<62, 1<<62), dir("")),
		"more entries":            rawRoot(headerWith(1, 0, 1<<20), dir("", file("a"), file("b"))),
		"more data":               rawRoot(headerWith(1, 4, 1<<20), dir("", sparse(5, [2]uint64{0, 5}))),
		"more disk space":         rawRoot(headerWith(1, 1<<20, 1<<20), dir("", sparse(1<<20, [2]uint64{0, 1 << 20}))),
		"directories that double": bomb.with(headerWith(300, 0, 2<<20), listedDir("", doubling(&bomb))),
		"a name before its range": twoLeaves("m", symlink("b", "../outside"), dir("b", file("new"))),
		"a name after its range":  twoLeaves("m", symlink("s", "../outside"), dir("s", file("new"))),
		"a key with a NUL":        twoLeaves("a\x00b", file("a"), file("z")),
		"a missing node":          treeWithList(func(*rawTree) pack.Digest { return digestOf(99) }),
		"an empty node":           treeWithList(func(r *rawTree) pack.Digest { return r.leaf() }),
		"extents as entries":      treeWithList(func(r *rawTree) pack.Digest { return r.put(start('F', 0), 0, 1, digestOf(1)) }),
		"a node beneath itself":   treeWithList(func(r *rawTree) pack.Digest { return r.put(start('D', 1), "a", digestOf(1)) }),
		"a huge node": treeWithList(func(r *rawTree) pack.Digest {
			var many []record
			for i := range 300 {
				many = append(many, file(fmt.Sprintf("%0250d", i)))
			}
			return r.leaf(many...)
		}),
	}
}

// hostileContent returns trees that the readers of file data must refuse.
func hostileContent() map[string]rawTree {
	withList := func(data uint64, build func(r *rawTree, chunk pack.Digest) pack.Digest) rawTree {
		var r rawTree
		f := sparse(100, [2]uint64{0, data})
		f.list = build(&r, r.put([]byte("12345")))
		return r.with(roomyHeader(), dir("", f))
	}
	return map[string]rawTree{
		"data beyond the size": treeOf(sparse(10, [2]uint64{10, 1})),
		"a negative gap":       treeOf(sparse(10, [2]uint64{0, 2}, [2]uint64{1<<64 - 1, 1})),
		"an empty extent":      treeOf(sparse(10, [2]uint64{0, 0})),
		"a short chunk":        withList(6, func(r *rawTree, chunk pack.Digest) pack.Digest { return r.put(start('F', 0), 0, 6, chunk) }),
		"a missing extent":     withList(6, func(r *rawTree, chunk pack.Digest) pack.Digest { return r.put(start('F', 0), 0, 5, chunk) }),
		"a further extent":     withList(5, func(r *rawTree, chunk pack.Digest) pack.Digest { return r.put(start('F', 0), 0, 5, chunk, 0, 5, chunk) }),
		"overlapping leaves": withList(10, func(r *rawTree, chunk pack.Digest) pack.Digest {
			const zero, two = "\x00\x00\x00\x00\x00\x00\x00\x00", "\x00\x00\x00\x00\x00\x00\x00\x02"
			return r.put(start('F', 1), zero, r.put(start('F', 0), 0, 5, chunk), two, r.put(start('F', 0), 2, 5, chunk))
		}),
	}
}

// hostileForTheKernel has what only a restore can find out.
func hostileForTheKernel() map[string]rawTree {
	return map[string]rawTree{
		"a symlink with a NUL":           treeOf(symlink("s", "a\x00")),
		"an invalid ACL":                 treeOf(withXattr(file("f"), "system.posix_acl_access", "x")),
		"an attribute through a symlink": treeOf(withXattr(symlink("s", "../outside/secret"), "user.a", "x")),
		"a link before its file":         treeOf(record{name: "a", link: 1, isFurtherName: true}, record{name: "b", mode: unix.S_IFREG, link: 1}),
	}
}
