package checkpoints

import (
	"context"
	"errors"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// ErrNoCheckpoint means that nothing was saved yet, or is a *records.NotFoundError.
var ErrNoCheckpoint = records.ErrNoCheckpoint

// Ref names a checkpoint.
type Ref struct {
	// Series is that of a workspace or a snapshot.
	Series records.Series
	// Recovered, unless it is "", selects the recovered changes of the writer with this ID.
	Recovered string
	// Number is that of the checkpoint, or 0 for the newest.
	Number int64
	// Digest, unless it is zero, must be the root of that checkpoint.
	Digest pack.Digest
	// Head, unless it is nil, is used instead of reading the head of Series.
	Head *records.Record
	// CacheUse applies to the reads of checkpoints. Those of base layers prefer the cache of Series.
	CacheUse pack.CacheUse
}

// ownSeries returns the series that contains the checkpoint.
func (r Ref) ownSeries() records.Series {
	if r.Recovered != "" {
		return r.Series.Recovered(r.Recovered)
	}
	return r.Series
}

func (r Ref) head(ctx context.Context) (records.Record, error) {
	if r.Head != nil {
		return *r.Head, nil
	}
	return liveHead(ctx, r.Series)
}

// ownHead returns the head of ownSeries.
func (r Ref) ownHead(ctx context.Context) (records.Record, error) {
	if r.Recovered != "" {
		return liveHead(ctx, r.ownSeries())
	}
	return r.head(ctx)
}

// liveHead returns the head, unless that is a tombstone.
func liveHead(ctx context.Context, series records.Series) (records.Record, error) {
	head, err := series.Head(ctx)
	if err == nil && head.Purged {
		return records.Record{}, records.ErrPurged
	}
	return head, err
}

// Opened is a checkpoint with its base layers. It is safe for concurrent use, and stays readable while the writer saves
// and prunes. A read returns ErrNoCheckpoint or records.ErrPurged if the chunk is gone for that reason.
type Opened struct {
	layer.Content
	Checkpoint records.Checkpoint
	// Record lists the checkpoint. Head is that of the directory, and differs from it only for recovered changes.
	Record, Head records.Record
	// Bases is the zero value after [OpenChanges].
	Bases Bases

	changes *source
	heads   []records.Record
	closers []func()
}

// Open returns a checkpoint, and reads no pack yet. Errors: ErrNoCheckpoint, records.ErrPurged, and those of
// records.Series.Head and [FindBases].
func Open(ctx context.Context, ref Ref) (*Opened, error) {
	bases, err := OpenBases(ctx, ref)
	if err != nil {
		return nil, err
	}
	return bases.Other(ref.Number, ref.Digest)
}

// OpenBases opens the base layers of a series, which need not exist. It ignores ref.Number, and leaves Checkpoint and
// Changes zero. [Opened.Other] adds a checkpoint.
func OpenBases(ctx context.Context, ref Ref) (*Opened, error) {
	o, err := openRecords(ctx, ref)
	if err != nil {
		return nil, err
	}
	if o.Bases, err = FindBases(ctx, ref.Series, o.Head); err != nil {
		return nil, err
	}
	if o.Head.IsFork() {
		o.heads = append(o.heads, o.Bases.Head)
	}
	o.Pinned = o.addLayer(o.Bases.Pinned)
	o.Snapshot = o.addLayer(o.Bases.Head.Snapshot)
	o.Base = o.addLayer(o.Bases.Head.Git)
	return o, nil
}

// OpenChanges returns a checkpoint without its base layers, and so does not read the parent of a fork. Errors:
// ErrNoCheckpoint, records.ErrPurged, and those of records.Series.Head.
func OpenChanges(ctx context.Context, ref Ref) (*Opened, error) {
	o, err := openRecords(ctx, ref)
	if err != nil {
		return nil, err
	}
	return o.Other(ref.Number, ref.Digest)
}

// openRecords returns an Opened without any layer.
func openRecords(ctx context.Context, ref Ref) (*Opened, error) {
	head, err := ref.head(ctx)
	if err != nil {
		return nil, err
	}
	ref.Head = &head
	record, err := ref.ownHead(ctx)
	if err != nil {
		return nil, err
	}
	changes := &source{series: ref.ownSeries(), cacheUse: ref.CacheUse, packs: record.Packs, number: record.Number}
	changes.packsOf = func(r records.Record) []pack.Pack { return r.Packs }
	o := &Opened{Record: record, Head: head, changes: changes, heads: []records.Record{head}, closers: []func(){changes.close}}
	if ref.Recovered != "" {
		o.heads = append(o.heads, record)
	}
	return o, nil
}

// Heads returns each record whose packs a read may open, so that a caller can reserve the memory for their indexes.
func (o *Opened) Heads() []records.Record { return o.heads }

// Start returns the state in which the workspace was created. That is the first checkpoint of a fork of a fork, and
// otherwise o, which must be a result of [OpenBases]. Errors: ErrNoCheckpoint.
func (o *Opened) Start() (*Opened, error) {
	if !o.Head.IsForkOfFork() {
		return o, nil
	}
	for _, pin := range o.Record.Pins {
		if pin.IsStart {
			return o.Other(pin.Checkpoint, pack.Digest{})
		}
	}
	// The base layers are no substitute: they contain the files that the fork's origin had deleted.
	return nil, ErrNoCheckpoint
}

// Other returns another checkpoint of o.Record, or the newest for the number 0. It shares the packs' indexes with o, and
// needs no Close. Errors: ErrNoCheckpoint.
func (o *Opened) Other(number int64, digest pack.Digest) (*Opened, error) {
	checkpoint, err := find(o.Record, number, digest)
	if err != nil {
		return nil, err
	}
	other := *o
	other.Checkpoint = checkpoint
	other.Changes = layer.Tree{Chunks: checkpointSource{source: o.changes, checkpoint: checkpoint}, Root: checkpoint.Root}
	return &other, nil
}

// find returns the checkpoint with this number, or the newest one for 0. Its root must equal digest, unless that is
// zero.
func find(r records.Record, number int64, digest pack.Digest) (records.Checkpoint, error) {
	if number != 0 {
		return r.Find(number, digest)
	}
	if !r.Newest().Exists() {
		return records.Checkpoint{}, ErrNoCheckpoint
	}
	return r.Find(r.Newest().Number, digest)
}

// checkpointSource implements pack.Source for one of the checkpoints that share a source.
type checkpointSource struct {
	*source
	checkpoint records.Checkpoint
}

func (c checkpointSource) Get(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	chunk, readErr := c.source.Get(ctx, d, buf)
	if !errors.Is(readErr, pack.ErrDamaged) {
		return chunk, readErr
	}
	if newer := c.followed.Load(); newer != nil { // the chunk may have gone with its checkpoint
		if _, err := newer.Find(c.checkpoint.Number, c.checkpoint.Root); err != nil {
			return nil, err
		}
	}
	return nil, readErr
}

func (o *Opened) addLayer(l records.Layer) *layer.Tree {
	if !l.Exists() {
		return nil
	}
	tree, closeLayer := o.Bases.OpenLayer(l)
	o.closers = append(o.closers, closeLayer)
	return &tree
}

// Close frees the memory of the packs' indexes.
func (o *Opened) Close() {
	for _, closeSource := range o.closers {
		closeSource()
	}
}

// OpenLayer returns a base layer or a pinned checkpoint of a series, and reads no pack yet.
func OpenLayer(series records.Series, l records.Layer) (_ layer.Tree, closeLayer func()) {
	chunks := layerSource(series, l)
	return layer.Tree{Chunks: chunks, Root: l.Root}, chunks.close
}

func layerSource(series records.Series, l records.Layer) *source {
	packsOf := func(r records.Record) []pack.Pack {
		if r.Git.Root == l.Root { // a damaged Git base may have been stored again
			return r.Git.Packs
		}
		isCheckpoint := slices.ContainsFunc(r.Checkpoints, func(c records.Checkpoint) bool { return c.Root == l.Root })
		if isCheckpoint { // a prune may have moved its chunks
			return r.Packs
		}
		return l.Packs
	}
	return &source{series: series, packs: l.Packs, packsOf: packsOf, cacheUse: pack.Prefer}
}
