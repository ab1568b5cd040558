//go:build linux

package upperdir

import (
	"context"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// changingLinks is the files with hard links of which a restore removes or creates a name, by their numbers in the
// index's tree and in the wanted one. It must visit all names of those, and may skip the others. In the zero value, all
// files change.
type changingLinks struct {
	numbers    *table.Map[uint32, struct{}]
	isComplete bool
}

func (l changingLinks) changes(number uint32) bool { return l.numbers == nil || l.numbers.Has(number) }

// change adds a number, unless that is 0. It fails if names of the file may have been skipped already.
func (l changingLinks) change(number uint32) error {
	switch {
	case number == 0, l.changes(number):
		return nil
	case l.isComplete:
		return format.ErrLinksChanged
	}
	l.numbers.Set(number, struct{}{})
	return nil
}

// findChangingLinks sets r.links by a comparison that changes nothing, if the restore can skip any name of a link.
func (r *restorer) findChangingLinks(ctx context.Context) error {
	found, err := r.index.survey(r.isUnchanged)
	if err != nil || !found.hasLinks {
		return err
	}
	r.links.numbers = table.NewMap[uint32, struct{}](r.stack.Tables)
	err = r.compare(ctx, differences{
		equal:   func(*format.Entry, keptEntry) error { return nil },
		extra:   func(*format.Entry) error { return nil },
		missing: r.newSizeCheck(),
	})
	r.links.isComplete = true
	return err
}

// maySkip reports whether a restore would leave an entry alone, if the wanted tree has an equal listing.
func (r *restorer) maySkip(f *frame) bool {
	isRelinked := f.has(frameLink) && r.links.changes(f.link.Number)
	return r.isUnchanged(f) && !isRelinked && !f.has(frameMayHaveOrigin)
}
