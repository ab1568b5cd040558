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

// findSkippable sets r.survey to the directories that a restore leaves alone if the wanted tree has an equal listing. If any
// of them can have the name of a link, it sets r.links by a comparison that changes nothing.
func (r *restorer) findSkippable(ctx context.Context) error {
	isUnchanged := r.stack.scan(ctx, r.index)
	if isUnchanged == nil {
		return nil
	}
	changing := table.NewMap[uint32, struct{}](r.stack.Tables)
	maySkip := func(f *frame) bool {
		isRelinked := f.has(frameLink) && changing.Has(f.link.Number)
		return isUnchanged(f) && !isRelinked && !f.has(frameMayHaveOrigin)
	}
	if r.survey = r.index.survey(maySkip); !r.survey.hasLinks {
		return nil
	}
	r.links.numbers = changing
	err := r.compare(ctx, differences{
		equal:   func(*format.Entry, keptEntry) error { return nil },
		extra:   func(*format.Entry) error { return nil },
		missing: r.newSizeCheck(),
	})
	r.links.isComplete = true
	if changing.Len() > 0 {
		r.survey = r.index.survey(maySkip)
	}
	return err
}
