//go:build linux

package upperdir

import (
	"context"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// position extends format.Position by the directory of Stack.Pinned. The zero value is that of the root.
type position struct {
	format.Position
	pinned string
}

// nowhere returns the position of a directory that is merged with no lower one.
func nowhere() position {
	return position{pinned: format.Nowhere, Position: format.Position{Snapshot: format.Nowhere, Base: format.Nowhere}}
}

// enter returns the position of a directory of the upper layer, whose parent has the position at.
func (l *lowerLayers) enter(ctx context.Context, at position, dir *format.Entry) (_ position, err error) {
	path, isAbsolute := strings.CutPrefix(dir.Xattr(format.XattrRedirect), "/")
	switch {
	case dir.Xattr(format.XattrOpaque) != "":
		return nowhere(), nil
	case path == "":
		path = dir.Name()
	case isAbsolute:
		at = position{}
	}
	for name := range strings.SplitSeq(path, "/") {
		if at, err = l.step(ctx, at, name); err != nil {
			return nowhere(), err
		}
	}
	return at, nil
}

// step returns the position of a subdirectory of the lower layers. The pinned checkpoint was an upper layer once, so its
// own redirects and opaque directories apply to the layers beneath it.
func (l *lowerLayers) step(ctx context.Context, parent position, name string) (position, error) {
	at := nowhere()
	dir, err := l.pinned.opener().Lookup(ctx, format.Join(parent.pinned, name))
	switch {
	case err != nil:
		return at, err
	case dir == nil: // the lookup continues as beneath a plain directory
		dir = &format.Entry{Key: format.Join("", name)}
	case dir.IsDir():
		at.pinned = dir.Key
	default:
		return at, nil
	}
	covered, err := l.snapshot.opener().Lookup(ctx, format.Join(parent.Snapshot, name))
	if err != nil {
		return at, err
	}
	at.Position, err = parent.Enter(ctx, l.snapshot.opener(), dir, covered)
	return at, err
}
