package checkpoints

import (
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file decides what a series may hold. docs/design/store.md#the-bound has the arithmetic.

const (
	// packsPerPrune is how many packs may be added before the small ones are merged.
	packsPerPrune = 64
	// minGrowth is how many bytes may be added in any case, so that a small workspace is not pruned after each save.
	minGrowth = 4 << 20
	// manyChunks take 12 MiB in the tables of a reader.
	manyChunks = 1 << 18
	// maxOlderChunks applies to the pinned checkpoints, and again to the rest of the history. The other three quarters are
	// for the newest checkpoint, the target of a rewind, and a final save.
	maxOlderChunks = pack.MaxChunks / 4
	// blockSize is the least that a chunk of a file takes in a copy.
	blockSize = 4096
	// recordGrowth is what a record can gain during one save, apart from packs and pins: a checkpoint, a description of
	// damage, and the results of requests. Its file contains everything twice.
	recordGrowth = 2 * 8 << 10
)

// limits holds the size of a workspace and the budget of its history, in bytes. All other limits follow from those two.
type limits struct{ size, budget int64 }

// limitsOf returns the limits of a workspace whose copy has this size. The copy can lag behind a workspace that has
// grown, and pins may already use the larger default budget.
func limitsOf(object records.Object, size int64) limits {
	largest := max(size, object.Size)
	mostUsable := records.MaxCheckpoints * largest
	return limits{size: size, budget: min(grant.HistoryBudget(largest, object.HistoryBudget), mostUsable)}
}

func (w Writer) limits(head records.Record) limits {
	if w.isRecovered {
		return limits{size: w.Size}
	}
	return limitsOf(head.Object, w.Size)
}

// bound limits the bytes of all records and of the checkpoints' packs.
func (l limits) bound() int64 { return grant.StoreFactor*l.size + l.budget }

// packSize limits a pack, and so the room that one step of a prune needs. That of a huge workspace is larger than usual,
// which keeps its record small.
func (l limits) packSize() int64 {
	usual := min(l.size/16, pack.DefaultPackSize)
	return max(usual, min(l.size/1024, pack.MaxPackSize))
}

// fullPacks returns how many packs of that size hold these bytes.
func (l limits) fullPacks(bytes int64) int64 { return bytes / max(l.packSize(), 1) }

// chunksPerPrune is how many chunks may be added before a prune is due.
func (l limits) chunksPerPrune() int64 { return min(l.size/blockSize, manyChunks) }

// historyChunks limits the chunks that only unpinned older checkpoints use. The budget cannot, because a chunk may be
// compressed to a few bytes. Small files can fill a small budget, and large files a large one.
func (l limits) historyChunks() int64 {
	const largeChunk = 32 << 10 // a full chunk that is compressed by half
	ofSmallFiles := min(max(l.size, l.budget)/blockSize, manyChunks)
	ofLargeFiles := min(l.budget/largeChunk, maxOlderChunks)
	return max(ofSmallFiles, ofLargeFiles)
}

// pinnedChunks limits the chunks of all pinned checkpoints together.
func (l limits) pinnedChunks() int64 { return min((l.size+l.budget)/blockSize, maxOlderChunks) }

// capacity returns how many bytes the packs of the checkpoints may take after a save. The rest of the bound is for the
// records and for one step of a prune.
func (l limits) capacity(stored records.Usage) int64 {
	const (
		// newRecords can exist at once: two are kept, and the writer and the controller can each be committing one.
		newRecords = 4
		// packEntry is what each new pack adds to a record's file.
		packEntry = 2 * 96
	)
	// The controller adds pins at any time. With the most forks and the longest names, they take 165 KiB of a record's file.
	pinGrowth := min(l.size, grant.MinSize) / 96
	largestRecord := stored.HeadBytes + recordGrowth + pinGrowth + packEntry*l.fullPacks(grant.StoreFactor*l.size)
	forRecords := stored.Bytes + newRecords*largestRecord
	forPrune := l.packSize() + pack.Overhead
	return l.bound() - forRecords - forPrune
}

// pruned describes the packs that a prune under these limits has left.
func (l limits) pruned(packs []pack.Pack) records.Pruned {
	return records.Pruned{Totals: totalsOf(packs), Budget: l.budget}
}

// IsPruneDue reports whether the series has grown enough since its last prune to pay for the next one, or whether the
// history's budget has been lowered.
func (w Writer) IsPruneDue(head records.Record) bool {
	l := w.limits(head)
	now := totalsOf(head.Packs)
	last := head.Pruned
	highWatermark := l.budget + l.size*3/2 // which leaves room for a full save
	// If damage has kept the last prune from freeing space, another one would only repeat that.
	isNearBound := now.Bytes > highWatermark && last.Bytes <= highWatermark
	hasLowerBudget := l.budget < last.Budget
	hasGrownByHalf := now.Bytes > last.Bytes*3/2+minGrowth
	hasManyChunks := now.Chunks > last.Chunks+l.chunksPerPrune()
	hasManyPacks := now.Packs >= last.Packs+packsPerPrune
	hasGrown := hasGrownByHalf || hasManyChunks || hasManyPacks
	return isNearBound || hasLowerBudget || hasGrown
}

// isPruneOverdue reports whether a save must prune first, because the writer's prunes never get to their end. The bytes
// need no such rule, since a save that lacks room makes it.
func (w Writer) isPruneOverdue(head records.Record) bool {
	now := totalsOf(head.Packs)
	hasManyChunks := now.Chunks > head.Pruned.Chunks+2*w.limits(head).chunksPerPrune()
	hasManyPacks := now.Packs >= head.Pruned.Packs+2*packsPerPrune
	return hasManyChunks || hasManyPacks
}

// goal is what a prune is to achieve. The newest checkpoint, the newest intact one, the pinned ones and the target of a
// pending rewind stay in any case.
type goal struct {
	// The chunks of the checkpoints that stay may take the largest of three amounts: usedBytes, aboveNewest more than those
	// of the newest, and aboveRequired more than those that must stay. The last keeps large pins, or the two states of a
	// large rewind, from displacing all other checkpoints.
	usedBytes, aboveNewest, aboveRequired int64
	// historyChunks is how many chunks the other checkpoints may add to those that must stay.
	historyChunks int64
	// packBytes limits the packs afterwards, which also hold unused chunks.
	packBytes int64
	// mayDropUndo lets the state before the last rewind be dropped too.
	mayDropUndo bool
	// isForced lets the prune delete although a checkpoint is damaged. A backup may not repair that afterwards.
	isForced bool
}

// goalFunc returns the goal for a head. A prune that starts again thus follows a budget that has changed meanwhile.
type goalFunc func(head records.Record) goal

// routineGoal leaves a quarter of the size until the next prune is due, and another for unused chunks, so that a prune
// rewrites few packs.
func (l limits) routineGoal() goal {
	used := l.size + l.budget
	return goal{usedBytes: used, aboveRequired: l.size / 4, historyChunks: l.historyChunks(), packBytes: used + l.size/4}
}

// dueGoal is the goal of a prune that is due. It is forced only if the tables of a reader would become too large.
func (w Writer) dueGoal(head records.Record) goal {
	l := w.limits(head)
	totals := totalsOf(head.Packs)
	fullStates := int64(2 + len(head.Pins))
	hasTooManyChunks := totals.Chunks > fullStates*l.size/blockSize+l.historyChunks()
	hasTooManyPacks := totals.Packs > 2*l.fullPacks(l.bound())+6*packsPerPrune
	g := l.routineGoal()
	g.isForced = hasTooManyChunks || hasTooManyPacks
	return g
}

// urgency is how much a prune sacrifices for a save that has run out of room.
type urgency int

const (
	// routine catches up on the prunes that were due.
	routine urgency = iota
	// downToBudget leaves room for a live copy whose whole content changes again while it is being saved.
	downToBudget
	// lastResort is needed only if the state before a rewind exceeds the budget, if huge records crowd a small workspace,
	// or if the series approaches pack.MaxChunks.
	lastResort
)

// goalForRoom returns the goal of a prune for a save that has run out of room.
func (l limits) goalForRoom(u urgency, stored records.Usage) goal {
	rest := l.capacity(stored) - 2*l.size
	var g goal
	switch u {
	case routine:
		g = l.routineGoal()
	case downToBudget:
		g = goal{usedBytes: rest, aboveNewest: l.budget, historyChunks: l.historyChunks(), packBytes: rest}
	case lastResort:
		g = goal{usedBytes: rest, historyChunks: min(l.historyChunks(), manyChunks), mayDropUndo: true}
	}
	g.isForced = true
	return g
}
