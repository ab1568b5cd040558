package layer

import (
	"context"
	"strings"
)

// opener returns the entry of a layer with that key and all beneath it, or none if it has no such entry.
type opener func(ctx context.Context, key string) *stream

// lookup returns the entry with that key, or nil. open may be nil.
func (open opener) lookup(ctx context.Context, key string) (*entry, error) {
	if open == nil || key == nowhere {
		return nil, nil
	}
	s := open(ctx, key)
	defer s.close()
	e := s.peek()
	return e, s.err
}

// position is the directories of the lower layers that one of the upper layer is merged with, by the rules of
// ovl_lookup in the kernel. The zero value is that of the root.
type position struct{ snapshot, base string }

// step returns the position of a subdirectory of the lower layers. e is the snapshot's entry of that name, or nil.
func (p position) step(name string, e *entry) position {
	switch {
	case e == nil:
		return position{nowhere, join(p.base, name)}
	case e.isDir():
		return position{e.key, e.mergesWith(p.base)}
	}
	return position{nowhere, nowhere}
}

// enter returns the position of dir, whose parent has the position p. covered is the snapshot's entry in its place.
func (p position) enter(ctx context.Context, snapshot opener, dir, covered *entry) (position, error) {
	redirect, absolute := strings.CutPrefix(dir.xattr(xattrRedirect), "/")
	switch {
	case dir.key == "":
		return p, nil
	case dir.xattr(xattrOpaque) != "":
		return position{nowhere, nowhere}, nil
	case redirect == "":
		return p.step(dir.name(), covered), nil
	case absolute:
		p = position{}
	}
	for name := range strings.SplitSeq(redirect, "/") {
		e, err := snapshot.lookup(ctx, join(p.snapshot, name))
		if err != nil {
			return p, err
		}
		p = p.step(name, e)
	}
	return p, nil
}

// resolveAbsent leaves out a whiteout that hides nothing, which overlayfs would list in a directory that is not merged.
func resolveAbsent(e *entry) *entry {
	if e.is(typeAbsent) {
		e.mode = typeWhiteout
		if e.covers == coversNothing {
			e.mode = typeRemoved
		}
	}
	return e
}
