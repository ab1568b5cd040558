// Package storeformat reads a store by docs/reference/store-format.md alone, to prove that this page is complete. It
// must import no other package of this module. It trusts its input, and panics if that is not valid.
package storeformat

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type packInfo struct {
	Name         string
	Size, Chunks int
}

type layerInfo struct {
	Root  string
	Packs []packInfo
}

type record struct {
	Object        struct{ Parent struct{ ID, Root string } }
	Git, Snapshot layerInfo
	Packs         []packInfo
	Checkpoints   []struct {
		Number int64
		Root   string
	}
}

func readHead(store fs.FS, dir string) (head record) {
	highest := 0
	for _, file := range must(fs.ReadDir(store, dir+"/records")) {
		number, _ := strconv.Atoi(strings.TrimSuffix(file.Name(), ".json"))
		highest = max(highest, number)
	}
	lines := bytes.Split(must(fs.ReadFile(store, fmt.Sprintf("%s/records/%d.json", dir, highest))), []byte("\n"))
	if string(lines[1]) != fmt.Sprintf(`"sha256:%x"`, sha256.Sum256(lines[0])) {
		panic("the record does not match its checksum")
	}
	return must(head, json.Unmarshal(lines[0], &head))
}

// File is a name in a checkpoint.
type File struct {
	Mode, UID, GID uint64
	ModTime        time.Time
	Xattrs         map[string]string
	// Content is the data of a regular file, or the target of a symlink.
	Content []byte
	// Entries is nil unless it is a directory. In a layer, nil is a whiteout.
	Entries map[string]*File
}

// Use says that a range of a pack is needed for a path of a layer, and for all beneath it.
type Use struct {
	Pack       string // its path in the store
	Start, End int
	Path       string
}

// Read returns the root of a checkpoint with its base layers, and the bytes that it has used. dir is NAMESPACE/ID, or
// NAMESPACE/ID/recovered/WRITER.
func Read(store fs.FS, dir string, checkpoint int64) (root *File, uses []Use) {
	baseDir, _, _ := strings.Cut(dir, "/recovered/")
	bases := readHead(store, baseDir)
	var pinned layerInfo
	if parent := bases.Object.Parent; parent.ID != "" {
		baseDir = path.Join(path.Dir(baseDir), parent.ID)
		bases = readHead(store, baseDir)
		pinned = layerInfo{Root: parent.Root, Packs: bases.Packs}
	}
	own := readHead(store, dir)
	changes := layerInfo{Packs: own.Packs}
	for _, c := range own.Checkpoints {
		if c.Number == checkpoint {
			changes.Root = c.Root
		}
	}
	root = &File{}
	dirs := []string{baseDir, baseDir, baseDir, dir}
	for i, l := range []layerInfo{bases.Git, bases.Snapshot, pinned, changes} {
		if l.Root != "" {
			t := openTree(store, dirs[i], l.Packs)
			root = merge(t.readRoot(l.Root), root, root)
			uses = append(uses, t.uses...)
		}
	}
	return root, uses
}

// merge returns a directory of a layer over lower, which may be nil. lowerRoot is the merged root of the lower layers.
func merge(upper, lower, lowerRoot *File) *File {
	merged := *upper
	merged.Entries = map[string]*File{}
	maps.Copy(merged.Entries, lower.entries())
	for name, f := range upper.Entries {
		switch {
		case f == nil:
			delete(merged.Entries, name)
		case f.Entries == nil:
			merged.Entries[name] = f
		default:
			merged.Entries[name] = merge(f, continued(f, name, lower, lowerRoot), lowerRoot)
		}
	}
	return &merged
}

func (f *File) entries() map[string]*File {
	if f == nil {
		return nil
	}
	return f.Entries
}

// continued returns what a directory is merged with.
func continued(dir *File, name string, lowerParent, lowerRoot *File) *File {
	if dir.Xattrs["trusted.overlay.opaque"] == "y" {
		return nil
	}
	if redirect := dir.Xattrs["trusted.overlay.redirect"]; redirect != "" {
		name = redirect
	}
	found := lowerParent
	name, isAbsolute := strings.CutPrefix(name, "/")
	if isAbsolute {
		found = lowerRoot
	}
	for step := range strings.SplitSeq(name, "/") {
		found = found.entries()[step]
	}
	return found
}

type place struct {
	pack    string
	content []byte
	entry   int // the offset in the pack
}

type tree struct {
	places map[string]place
	links  map[string]*File
	uses   []Use
}

func digestText(digest []byte) string { return fmt.Sprintf("sha256:%x", digest) }

func openTree(store fs.FS, dir string, packs []packInfo) *tree {
	t := &tree{places: map[string]place{}, links: map[string]*File{}}
	for _, p := range packs {
		name := dir + "/packs/" + p.Name
		content := must(fs.ReadFile(store, name))
		for entry := p.Size - 40*p.Chunks; entry < p.Size; entry += 40 {
			t.places[digestText(content[entry:entry+32])] = place{name, content, entry}
		}
	}
	return t
}

func (t *tree) chunk(digest, at string) []byte {
	p := t.places[digest]
	entry := p.content[p.entry:]
	start := int(binary.BigEndian.Uint32(entry[32:]))
	end := start + int(entry[37])<<16 + int(entry[38])<<8 + int(entry[39])
	t.uses = append(t.uses, Use{p.pack, start, end, at}, Use{p.pack, p.entry, p.entry + 40, at})
	data := p.content[start:end]
	if entry[36] == 1 {
		decoder := must(zstd.NewReader(nil, zstd.WithDecoderConcurrency(1)))
		defer decoder.Close()
		data = must(decoder.DecodeAll(data, nil))
	}
	if sum := sha256.Sum256(data); digestText(sum[:]) != digest {
		panic("a chunk does not match its digest")
	}
	return data
}

// input is the rest of a chunk of a tree, and the last inode that was read from it.
type input struct {
	*bytes.Buffer
	mode, uid, gid uint64
	seconds        int64
}

func (t *tree) open(digest string, kind byte, at string) *input {
	in := &input{Buffer: bytes.NewBuffer(t.chunk(digest, at))}
	if !bytes.Equal(in.Next(4), []byte{0xf5, 0x4e, 0x4d, kind}) {
		panic("a chunk is of the wrong kind")
	}
	return in
}

func (in *input) byte() byte     { return must(in.ReadByte()) }
func (in *input) number() uint64 { return must(binary.ReadUvarint(in)) }
func (in *input) string() string { return string(in.Next(int(in.number()))) }
func (in *input) digest() string { return digestText(in.Next(32)) }

func (in *input) ref() (form byte, digest string) {
	if form = in.byte(); form != 0 {
		digest = in.digest()
	}
	return form, digest
}

func (in *input) xattrs(to map[string]string) {
	for range in.number() {
		name := in.string()
		to[name] = in.string()
	}
}

// leaves visits the nodes of level 0 of a list, in order.
func (t *tree) leaves(digest string, kind byte, at string, visit func(*input)) {
	in := t.open(digest, kind, at)
	if level := in.byte(); level == 0 {
		visit(in)
		return
	}
	for in.Len() > 0 {
		in.string()
		t.leaves(in.digest(), kind, at, visit)
	}
}

func (t *tree) readRoot(digest string) *File {
	in := t.open(digest, 'R', ".")
	if in.byte() != 1 {
		panic("the tree has another version")
	}
	in.string() // the header
	_, root := t.readEntry(in, ".")
	return root
}

func (t *tree) readEntry(in *input, dir string) (name string, _ *File) {
	name = in.string()
	at := path.Join(dir, name)
	flags := in.byte()
	switch flags >> 3 & 3 {
	case 0:
		return name, nil
	case 1:
		return name, t.links[string(in.Next(4))]
	}
	if flags&0x20 != 0 {
		in.mode, in.uid, in.gid = in.number(), in.number(), in.number()
	}
	in.seconds += must(binary.ReadVarint(in))
	f := &File{Mode: in.mode, UID: in.uid, GID: in.gid, ModTime: time.Unix(in.seconds, int64(in.number())), Xattrs: map[string]string{}}
	if flags&0x40 != 0 {
		t.links[string(in.Next(4))] = f
	}
	if flags&0x80 != 0 {
		in.xattrs(f.Xattrs)
		if form, digest := in.ref(); form != 0 {
			t.open(digest, 'X', at).xattrs(f.Xattrs)
		}
	}
	switch f.Mode & 0o170000 {
	case 0o040000:
		f.Entries = t.readDirectory(in, at)
	case 0o120000:
		f.Content = []byte(in.string())
	case 0o100000:
		f.Content = t.readFile(in, at)
	}
	return name, f
}

func (t *tree) readDirectory(in *input, at string) map[string]*File {
	entries := map[string]*File{}
	if form, digest := in.ref(); form != 0 {
		t.leaves(digest, 'D', at, func(leaf *input) {
			for leaf.Len() > 0 {
				name, f := t.readEntry(leaf, at)
				entries[name] = f
			}
		})
	}
	return entries
}

func (t *tree) readFile(in *input, at string) []byte {
	content := make([]byte, in.number())
	if len(content) == 0 {
		return nil
	}
	switch form, digest := in.ref(); form {
	case 1:
		copy(content, t.chunk(digest, at))
	case 2:
		in.number() // the bytes of data
		in.number() // its blocks
		t.leaves(digest, 'F', at, func(leaf *input) {
			for end := uint64(0); leaf.Len() > 0; {
				start := end + leaf.number()
				end = start + leaf.number()
				copy(content[start:end], t.chunk(leaf.digest(), at))
			}
		})
	}
	return content
}
