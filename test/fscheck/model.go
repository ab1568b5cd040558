package fscheck

import (
	"bytes"
	"slices"
)

// content is what a name has in the store, or may have. Its bytes are never altered.
type content struct {
	bytes []byte
	gone  bool // no file
	late  bool // the store or removal has failed: it may still arrive

	// were are earlier contents, of which parts may be there still.
	were [][]byte
}

func (c content) is(other content) bool {
	return c.gone == other.gone && bytes.Equal(c.bytes, other.bytes) && slices.EqualFunc(c.were, other.were, bytes.Equal)
}

// allows reports whether found is a valid observation of this content.
func (c content) allows(found content) bool {
	if len(c.were) == 0 || found.gone {
		return c.is(found)
	}
	all := append(slices.Clone(c.were), c.bytes)
	shortest := slices.MinFunc(all, func(a, b []byte) int { return len(a) - len(b) })
	for i, b := range found.bytes {
		if !slices.ContainsFunc(all, func(one []byte) bool { return i < len(one) && one[i] == b }) {
			return false
		}
	}
	return len(found.bytes) >= len(shortest)
}

// name is what is known of one path.
type name struct {
	path   string  // relative to Options.Dir
	folder *folder // nil: one that is always there
	file   *file   // what the filesystem shows; nil: nothing
	doubt  bool    // an operation has failed: it may show any of may
	may    []content
}

// file is one file, with a name or not.
type file struct {
	name   *name // nil: removed
	bytes  []byte
	dirty  bool // changed since a store was acknowledged
	broken bool // a write or a store has failed: the filesystem may refuse the others
	open   []*descriptor

	perhaps []byte // the content if the last write, which has failed, was made
	failed  bool   // there is such a content

	were [][]byte // in place: the contents since the one that was stored last
}

type descriptor struct {
	file        *file
	process     int
	fd          int
	read, write bool
	append      bool
	changed     bool // the file was created, truncated or written through it
}

// inPlace is what the store has of a file whose changes are made there at once.
func (f *file) inPlace() content {
	c := content{bytes: f.bytes, were: f.were}
	if f.failed {
		c.bytes, c.were, c.late = f.perhaps, append(slices.Clone(f.were), f.bytes), true
	}
	return c
}

// folder is one that comes and goes.
type folder struct {
	path  string
	there bool
	doubt bool
	names []*name
}

func (f *folder) empty() bool {
	return !slices.ContainsFunc(f.names, func(n *name) bool { return n.file != nil })
}

// unsure reports whether the directory's entries are unknown, or may still change.
func (f *folder) unsure() bool {
	return f.doubt || slices.ContainsFunc(f.names, func(n *name) bool { return n.doubt || len(n.late()) > 0 })
}

// add adds what the store may have from now on.
func (n *name) add(contents ...content) {
	for _, c := range contents {
		i := slices.IndexFunc(n.may, c.is)
		if i < 0 {
			n.may = append(n.may, c)
		} else if c.late {
			n.may[i].late = true
		}
	}
}

func (n *name) has(c content) bool {
	return slices.ContainsFunc(n.may, func(may content) bool { return may.allows(c) })
}

// late returns what may still arrive.
func (n *name) late() []content {
	return slices.DeleteFunc(slices.Clone(n.may), func(c content) bool { return !c.late })
}

// shown is what the filesystem shows when there is no doubt.
func (n *name) shown() content {
	if n.file == nil {
		return content{gone: true}
	}
	return content{bytes: n.file.bytes}
}

// removed is what a name is after an unlink or a rename away from it: a store that had
// failed may bring its content back.
func (n *name) removed() {
	if n.file != nil {
		n.file.name = nil
	}
	n.file = nil
	n.may = append(n.late(), content{gone: true})
	n.doubt = len(n.may) > 1
}

// moved is a rename that has happened.
func moved(from, to *name) {
	f := from.file
	may := slices.DeleteFunc(slices.Clone(from.may), func(c content) bool { return c.gone })
	stored := len(from.may) == 1 && from.may[0].is(from.shown())
	old := to.may
	to.removed()
	to.may, to.doubt = may, from.doubt
	to.add(content{bytes: f.bytes})
	if !stored {
		// What is not stored yet need not have replaced anything in the store.
		to.add(old...)
	}
	from.removed()
	to.file, f.name = f, to
}

// perhapsMoved is a rename that has failed: each of both may have happened or not, and may
// still happen. Nothing may be open any more.
func perhapsMoved(from, to *name) {
	to.mayHave(append(slices.Clone(from.may), from.shown()))
	from.add(content{gone: true, late: true})
	from.doubt = true
}

// mayHave records contents that may appear under the name, now or later.
func (n *name) mayHave(all []content) {
	for _, c := range all {
		if !c.gone {
			c.late = true
			n.add(c)
		}
	}
	n.doubt = true
}

// overlay returns data with part at offset, and zeros where nothing was.
func overlay(data []byte, offset int64, part []byte) []byte {
	if len(part) == 0 {
		return data
	}
	result := make([]byte, max(len(data), int(offset)+len(part)))
	copy(result, data)
	copy(result[offset:], part)
	return result
}

// resized returns data cut to a size, or with zeros up to it.
func resized(data []byte, size int64) []byte {
	if size <= int64(len(data)) {
		return data[:size:size]
	}
	return append(slices.Clone(data), make([]byte, size-int64(len(data)))...)
}
