package records

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// This file contains the list of checkpoints: how one is found and added, and which are kept.

// These limits keep all records of the smallest workspace within its bound. docs/design/store.md#the-bound has the
// arithmetic.
const (
	MaxKeepLast   = 200
	MaxKeepHourly = 48
	MaxKeepDaily  = 30
	// MaxCheckpoints includes the pinned ones, the target of a pending rewind, and the state before the last one.
	MaxCheckpoints = MaxKeepLast + MaxKeepHourly + MaxKeepDaily + MaxPins + 2

	// MaxNote limits the bytes of Checkpoint.Note, and maxOmitted those of Checkpoint.Omitted.
	MaxNote    = 200
	maxOmitted = 256
)

// recentCheckpoints is how many of the newest checkpoints are worth more than the daily and hourly ones.
const recentCheckpoints = 10

// Keep is how many checkpoints a workspace keeps if it has room. The zero value means the defaults.
type Keep struct {
	// Last counts the newest checkpoints. The automatic ones get the places that the requested ones leave.
	Last int `json:"last"`
	// Hourly and Daily count the last hours and days, in UTC, that have a checkpoint. The newest of each is kept.
	Hourly int `json:"hourly"`
	Daily  int `json:"daily"`
}

// Effective returns the counts that apply: the defaults for the zero value, and never more than the maxima.
func (k Keep) Effective() Keep {
	if k == (Keep{}) {
		return Keep{Last: 100, Hourly: 24, Daily: 7}
	}
	return Keep{
		Last:   min(max(k.Last, 1), MaxKeepLast),
		Hourly: min(max(k.Hourly, 0), MaxKeepHourly),
		Daily:  min(max(k.Daily, 0), MaxKeepDaily),
	}
}

// WorthKeeping returns the checkpoints that the series keeps if it has room, the most valuable first: the newest, the
// target of a pending rewind, the pinned ones, the state before the last rewind, and the rest of the history.
func (r Record) WorthKeeping() []Checkpoint {
	if len(r.Checkpoints) == 0 {
		return nil
	}
	newestFirst := slices.Clone(r.Checkpoints)
	slices.Reverse(newestFirst)
	byValue := slices.Concat(
		newestFirst[:1],
		firstOf(newestFirst, r.IsRewindTarget),
		r.Pinned(),
		firstOf(newestFirst, Checkpoint.UndoesRewind),
		r.history(newestFirst),
	)
	seen := map[int64]bool{}
	return slices.DeleteFunc(byValue, func(c Checkpoint) bool {
		isRepeated := seen[c.Number]
		seen[c.Number] = true
		return isRepeated
	})
}

// history returns the checkpoints that Keep selects, with repetitions: the recent ones, the daily ones, the hourly ones,
// and the rest of Keep.Last. All requested ones precede the automatic ones.
func (r Record) history(newestFirst []Checkpoint) []Checkpoint {
	keep := r.Keep.Effective()
	last := slices.Concat(newestFirst[:1], requestedFirst(newestFirst[1:]))
	last = last[:min(keep.Last, len(last))]
	if r.Damage.Exists() { // a prune must find the newest intact one first, whoever has saved it
		last = r.Only(last)
		slices.Reverse(last)
	}
	byValue := slices.Concat(
		last[:min(recentCheckpoints, len(last))],
		onePerPeriod(newestFirst, 24*time.Hour, keep.Daily),
		onePerPeriod(newestFirst, time.Hour, keep.Hourly),
		last,
	)
	if r.Damage.Exists() {
		return byValue
	}
	return requestedFirst(byValue)
}

// requestedFirst returns the checkpoints in the same order, but with the automatic ones at the end.
func requestedFirst(checkpoints []Checkpoint) []Checkpoint {
	var requested, automatic []Checkpoint
	for _, c := range checkpoints {
		if c.Automatic {
			automatic = append(automatic, c)
		} else {
			requested = append(requested, c)
		}
	}
	return append(requested, automatic...)
}

// firstOf returns the first checkpoint that matches, or none.
func firstOf(checkpoints []Checkpoint, matches func(Checkpoint) bool) []Checkpoint {
	i := slices.IndexFunc(checkpoints, matches)
	if i < 0 {
		return nil
	}
	return checkpoints[i : i+1]
}

// onePerPeriod returns the first checkpoint of each period, for the first count periods that have one.
//
// The order is that of the saves, and a time only names a period. No time is compared with a clock or with another
// time, so a checkpoint from a wrong clock takes one place at most, and loses it like any other.
func onePerPeriod(newestFirst []Checkpoint, length time.Duration, count int) (kept []Checkpoint) {
	seen := map[int64]bool{}
	for _, c := range newestFirst {
		period := c.SavedAt.Truncate(length).Unix()
		if len(kept) < count && !seen[period] {
			seen[period] = true
			kept = append(kept, c)
		}
	}
	return kept
}

// Only returns the checkpoints of r that are among kept, the oldest first.
func (r Record) Only(kept []Checkpoint) []Checkpoint {
	isKept := map[int64]bool{}
	for _, c := range kept {
		isKept[c.Number] = true
	}
	return slices.DeleteFunc(slices.Clone(r.Checkpoints), func(c Checkpoint) bool { return !isKept[c.Number] })
}

// AddCheckpoint makes c the newest checkpoint of the record that is committed next, and thins the others. The packs
// must contain its chunks. It sets Number and Previous.
func (r *Record) AddCheckpoint(c Checkpoint) {
	c.Number = r.Number + 1
	c.Previous = r.Newest().Number
	c.Note = cleanNote(c.Note)
	c.Omitted = lastBytes(c.Omitted, maxOmitted) // it ends with the reason
	r.Checkpoints = append(slices.Clone(r.Checkpoints), c)
	if !c.Automatic {
		r.countRequestedSave()
	}
	r.Checkpoints = r.Only(r.WorthKeeping())
}

// countRequestedSave shortens the window for undoing a rewind. r must not share its Checkpoints.
func (r *Record) countRequestedSave() {
	for i, c := range r.Checkpoints {
		r.Checkpoints[i].UndoSaves = max(c.UndoSaves-1, 0)
	}
}

// MarkRequested is a requested save that has found no changes. It adds a checkpoint for a new note. Otherwise the newest
// one is the save's result, and is no longer automatic. Errors: those of AddNote.
func (r *Record) MarkRequested(note string) error {
	if r.NeedsNote(note) || !r.Newest().Automatic {
		return r.AddNote(note)
	}
	r.unmarkNewest()
	r.countRequestedSave()
	return nil
}

// unmarkNewest makes the newest checkpoint, if there is one, count as requested.
func (r *Record) unmarkNewest() {
	if r.Newest().Automatic {
		r.Checkpoints = slices.Clone(r.Checkpoints)
		r.Checkpoints[len(r.Checkpoints)-1].Automatic = false
	}
}

// ReportDropped adds checkpoints that were dropped for space to r.Dropped, except for automatic ones.
func (r *Record) ReportDropped(dropped []Checkpoint) {
	dropped = slices.DeleteFunc(slices.Clone(dropped), func(c Checkpoint) bool { return c.Automatic })
	if len(dropped) == 0 {
		return
	}
	r.Dropped = Dropped{Count: r.Dropped.Count + int64(len(dropped)), Time: time.Now().UTC()}
	for _, c := range dropped {
		r.Dropped.Newest = max(r.Dropped.Newest, c.Number)
	}
}

// NeedsNote reports whether a save with this note adds a checkpoint even if nothing has changed.
func (r Record) NeedsNote(note string) bool {
	return note != "" && cleanNote(note) != r.Newest().Note
}

// AddNote adds a checkpoint with the content of the newest one, which must exist, and with this note. Errors:
// ErrUnchanged unless NeedsNote, and pack.ErrDamaged if the newest is damaged, since its copies would push the intact
// checkpoints out.
func (r *Record) AddNote(note string) error {
	newest := r.Newest()
	hasDamagedFiles := r.Damage.Count > 0 && r.Damage.Checkpoint == newest.Number
	switch {
	case !r.NeedsNote(note):
		return ErrUnchanged
	case !newest.Exists():
		return ErrNoCheckpoint
	case hasDamagedFiles && r.NeedsFullSave:
		return fmt.Errorf("%w: the newest checkpoint cannot get a note", pack.ErrDamaged)
	}
	noted := newest.SameContent()
	noted.Note = note
	r.AddCheckpoint(noted)
	if hasDamagedFiles { // in the base layers, which the new checkpoint has too
		r.Damage.Checkpoint = r.Newest().Number
	}
	return nil
}

// SameContent returns a checkpoint that is saved now with the files of c, and has nothing else of it.
func (c Checkpoint) SameContent() Checkpoint {
	return Checkpoint{
		Root: c.Root, SavedAt: time.Now().UTC(), DiskBytes: c.DiskBytes,
		Used: c.Used, UsedInodes: c.UsedInodes, Inodes: c.Inodes, Omitted: c.Omitted,
	}
}

// cleanNote makes a note valid. The API refuses one that is not, and no save may fail because of its note.
func cleanNote(note string) string {
	printable := strings.Map(func(c rune) rune {
		if unicode.IsControl(c) {
			return ' '
		}
		return c
	}, note)
	return firstBytes(printable, MaxNote)
}

func firstBytes(text string, limit int) string {
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}

func lastBytes(text string, limit int) string {
	const ellipsis = "..."
	if len(text) <= limit {
		return text
	}
	return ellipsis + strings.ToValidUTF8(text[len(text)-limit+len(ellipsis):], "")
}

// ErrNoCheckpoint means that nothing was saved yet, or that the checkpoint is no longer kept.
var ErrNoCheckpoint = errors.New("the store has no such checkpoint")

// NotFoundError is the ErrNoCheckpoint for a number. Its text is for users, and has no note.
type NotFoundError struct {
	Number int64
	// HasOtherDigest is true if a checkpoint has that number, but other content.
	HasOtherDigest bool
	// Older and Newer are the nearest checkpoints that are kept. Each is the zero value if there is none.
	Older, Newer Checkpoint
	// DroppedForSpace counts the workspace's checkpoints that did not fit the budget. The record does not list them.
	DroppedForSpace int64
}

func (e *NotFoundError) Error() string {
	mayHaveLackedSpace := e.DroppedForSpace > 0 && e.Newer.Exists() && !e.HasOtherDigest
	if !mayHaveLackedSpace {
		return e.describe()
	}
	return fmt.Sprintf("%s. The history has exceeded its budget, and has lost %d of its checkpoints that way: raise history.budget, or pin those that you need",
		e.describe(), e.DroppedForSpace)
}

func (e *NotFoundError) describe() string {
	problem := fmt.Sprintf("the checkpoint %d is not kept", e.Number)
	if e.HasOtherDigest {
		problem = fmt.Sprintf("the checkpoint %d has another digest, as after a purge or a restored backup", e.Number)
	}
	var nearest []string
	for _, c := range []Checkpoint{e.Older, e.Newer} {
		if c.Exists() {
			nearest = append(nearest, fmt.Sprintf("%d (saved at %s)", c.Number, c.SavedAt.UTC().Format(time.RFC3339)))
		}
	}
	switch len(nearest) {
	case 0:
		return problem + ": there is no other checkpoint"
	case 1:
		return problem + ": the nearest is " + nearest[0]
	}
	return problem + ": the nearest are " + strings.Join(nearest, " and ")
}

func (e *NotFoundError) Unwrap() error { return ErrNoCheckpoint }

// Find returns the checkpoint with this number, which must have this root unless that is zero. Errors: *NotFoundError.
func (r Record) Find(number int64, root pack.Digest) (Checkpoint, error) {
	notFound := &NotFoundError{Number: number, DroppedForSpace: r.Dropped.Count}
	for _, c := range r.Checkpoints {
		switch {
		case c.Number < number:
			notFound.Older = c
		case c.Number > number:
			notFound.Newer = c
			return Checkpoint{}, notFound
		case root.IsZero(), root == c.Root:
			return c, nil
		default:
			notFound.HasOtherDigest = true
		}
	}
	return Checkpoint{}, notFound
}
