package checkpoints

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// cleanupTimeout limits the deletion of a failed snapshot's packs, which also runs after its context has been canceled.
const cleanupTimeout = 5 * time.Second

// draft is a snapshot that is being created. Its methods return pack.ErrLimit if it would exceed its limit.
type draft struct {
	SnapshotOptions
	writer Writer
	head   records.Record

	base       grant.Base
	git        records.Layer
	checkpoint records.Checkpoint
	packs      []pack.Pack // of the checkpoint
}

// trySnapshot makes one attempt. It returns records.ErrConflict if a prune has deleted a pack that it was about to read.
func trySnapshot(ctx context.Context, from Ref, to records.Series, o SnapshotOptions) (records.Record, error) {
	to.Session = cmp.Or(to.Session, &records.Session{})
	w := Writer{Series: to, ID: rand.Text()}
	head, err := to.Update(ctx, func(r *records.Record) error {
		switch {
		case r.Object.Kind == records.KindWorkspace:
			return errors.New("a snapshot cannot be stored in the directory of a workspace")
		case r.Newest().Exists():
			return records.ErrUnchanged
		}
		r.Writer = records.Writer{ID: w.ID}
		r.Released = false
		return nil
	})
	if err != nil || head.Newest().Exists() {
		return head, err
	}
	d := &draft{SnapshotOptions: o, writer: w, head: head}
	created, err := d.create(ctx, from)
	if err != nil {
		d.abort(ctx)
		return records.Record{}, err
	}
	return created, nil
}

func (d *draft) create(ctx context.Context, from Ref) (records.Record, error) {
	if err := d.writer.Series.DeleteUnused(ctx, d.head); err != nil {
		return records.Record{}, err
	}
	if err := d.copyFrom(ctx, from); err != nil {
		return records.Record{}, err
	}
	if totalsOf(d.packs).Chunks > pack.MaxChunks { // each of the layers that were merged may have had as many
		return records.Record{}, pack.ErrTooManyChunks
	}
	d.checkpoint.Added = pack.TotalSize(d.packs)
	return d.writer.Series.Update(ctx, func(r *records.Record) error {
		if slices.Equal(r.Packs, d.packs) { // through a commit whose result was lost
			return records.ErrUnchanged
		}
		if err := d.writer.checkLock(*r); err != nil {
			return err
		}
		d.checkpoint.Number = r.Number + 1
		r.Writer = records.Writer{}
		r.Base = d.base
		r.Git = d.git
		r.Checkpoints = []records.Checkpoint{d.checkpoint}
		r.Packs = d.packs
		return nil
	})
}

// abort deletes the draft's packs and gives up the lock. After an error, the next attempt or the purge does that.
func (d *draft) abort(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	d.writer.discard(ctx, slices.Concat(d.git.Packs, d.packs), d.head)
	_, _ = d.writer.Update(ctx, func(r *records.Record) error {
		r.Writer = records.Writer{}
		return nil
	})
}

// room returns how many bytes the draft may still add.
func (d *draft) room() int64 {
	return max(d.MaxBytes-pack.TotalSize(d.git.Packs)-pack.TotalSize(d.packs), 0)
}

func (d *draft) checkRoom(bytes int64) error {
	if bytes > d.room() {
		return fmt.Errorf("%w: it needs more than %d bytes", pack.ErrLimit, d.MaxBytes)
	}
	return nil
}

// linkGit adds the Git base of the source, and reads it to rule out damage. Errors: *DamageError.
func (d *draft) linkGit(ctx context.Context, from Bases) (err error) {
	git := from.Head.Git
	if err := d.checkRoom(pack.TotalSize(git.Packs)); err != nil {
		return err
	}
	if err := checkGit(ctx, from.Series, git); err != nil {
		return from.attribute(err)
	}
	d.git, err = linkLayer(ctx, from.Series, git, d.writer.Series, d.head) // after an error, abort deletes these packs
	return err
}

func checkGit(ctx context.Context, series records.Series, git records.Layer) error {
	files, err := newChecker(Ref{Series: series}).checkLayer(ctx, &Report{}, GitTree, git)
	if err != nil || files.Count == 0 {
		return err
	}
	head, err := liveHead(ctx, series)
	if err != nil {
		return err
	}
	if hasDropped(git.Packs, head.Git.Packs) {
		return records.ErrConflict
	}
	return &DamageError{Object: head.Object, Files: files}
}

// origin is a set of packs from which a draft takes chunks.
type origin struct {
	dir    pack.Dir
	packs  []pack.Pack
	reader *pack.Reader
	used   *pack.Set
}

// origins implements pack.Source. A chunk comes from the first that contains it.
type origins []*origin

func (all origins) Get(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	if o := all.of(d); o != nil {
		return o.reader.Get(ctx, d, buf)
	}
	return nil, fmt.Errorf("%w: the chunk %s is in no pack", pack.ErrDamaged, d)
}

func (all origins) of(d pack.Digest) *origin {
	for _, o := range all {
		if o.reader.Has(d) {
			return o
		}
	}
	return nil
}

// open reads the indexes. It ignores the marks of damaged packs, because every chunk that is taken from them is verified.
func (all origins) open(ctx context.Context) (err error) {
	for _, o := range all {
		if o.reader, err = pack.Open(ctx, o.dir, unmarked(o.packs)); err != nil {
			return fmt.Errorf("reading the packs' indexes: %w", err)
		}
		o.used = o.reader.NewSet()
	}
	return nil
}

func (all origins) close() {
	for _, o := range all {
		if o.reader != nil {
			o.reader.Close()
		}
	}
}

// markUsed finds the chunks of a tree, and returns their bytes.
func (all origins) markUsed(ctx context.Context, root pack.Digest) (bytes int64, _ error) {
	lacksChunk := false
	err := layer.Walk(ctx, layer.Tree{Chunks: all, Root: root}, func(d pack.Digest) (isNew bool) {
		o := all.of(d)
		if o == nil {
			lacksChunk = true
			return false
		}
		return o.used.Add(d)
	})
	if err != nil {
		return 0, fmt.Errorf("reading the snapshot's tree: %w", err)
	}
	if lacksChunk {
		return 0, fmt.Errorf("%w: a chunk of the snapshot is in no pack", pack.ErrDamaged)
	}
	for _, o := range all {
		bytes += o.used.Bytes()
	}
	return bytes, nil
}

// gather makes the draft's packs hold exactly the chunks of its checkpoint. It prefers those of others, which are open,
// so that more of their packs can be linked.
func (d *draft) gather(ctx context.Context, others origins) error {
	own := origins{{dir: d.writer.Series.Packs(), packs: d.packs}}
	defer own.close()
	if err := own.open(ctx); err != nil {
		return err
	}
	total, err := slices.Concat(others, own).markUsed(ctx, d.checkpoint.Root)
	if err != nil {
		return err
	}
	var done int64
	advance := func(p portion) error {
		done += p.usage().Bytes
		return d.Progress(done, total)
	}
	for _, p := range own.portions() { // dropping unused chunks makes room for the rest
		if err := d.trim(ctx, p, advance); err != nil {
			return err
		}
	}
	rest, err := d.linkWhole(ctx, others.portions(), advance)
	if err != nil {
		return err
	}
	return d.rewrite(ctx, rest, advance)
}

// portion is the chunks that a draft needs of one pack.
type portion struct {
	from *origin
	pack pack.Pack
}

func (all origins) portions() (portions []portion) {
	for _, o := range all {
		for _, p := range o.packs {
			portions = append(portions, portion{from: o, pack: p})
		}
	}
	return portions
}

func (p portion) usage() pack.Usage { return p.from.used.Usage(p.pack.Name) }

func (p portion) isWhole() bool {
	return p.usage() == pack.Usage{Chunks: p.pack.Chunks, Bytes: p.pack.Size}
}

// trim removes the unused chunks from one of the draft's own packs.
func (d *draft) trim(ctx context.Context, p portion, advance func(portion) error) error {
	if p.isWhole() {
		return advance(p)
	}
	if err := d.rewrite(ctx, []portion{p}, advance); err != nil {
		return err
	}
	if err := d.writer.deletePack(ctx, p.pack); err != nil {
		return err
	}
	d.packs = without(d.packs, []pack.Pack{p.pack})
	return nil
}

// linkWhole links the packs that are intact and used entirely, and returns the other portions. It links a few at a time,
// soon after it has read them, because a prune may delete them.
func (d *draft) linkWhole(ctx context.Context, portions []portion, advance func(portion) error) (rest []portion, _ error) {
	rest = slices.DeleteFunc(slices.Clone(portions), portion.isWhole)
	whole := slices.DeleteFunc(portions, func(p portion) bool { return !p.isWhole() })
	for batch := range slices.Chunk(whole, storage.ParallelCalls) {
		isIntact, err := verifyAll(ctx, batch)
		if err != nil {
			return nil, err
		}
		var links []link
		for i, p := range batch {
			if !isIntact[i] { // another pack may have intact copies of its chunks
				rest = append(rest, p)
				continue
			}
			if err := d.checkRoom(p.pack.Size); err != nil {
				return nil, err
			}
			next := newLink(p.from.dir, p.pack, d.head)
			d.packs = append(slices.Clip(d.packs), next.pack)
			links = append(links, next)
			if err := advance(p); err != nil {
				return nil, err
			}
		}
		if err := makeLinks(ctx, d.writer.Series.Packs(), links); err != nil {
			return nil, err
		}
	}
	return rest, nil
}

// verifyAll reads the packs of all portions at once.
func verifyAll(ctx context.Context, portions []portion) (isIntact []bool, _ error) {
	isIntact = make([]bool, len(portions))
	var reads errgroup.Group
	for i, p := range portions {
		reads.Go(func() error {
			verdict, err := p.from.reader.Verify(ctx, p.pack.Name)
			if err != nil {
				return fmt.Errorf("reading the pack %s: %w", p.pack.Name, err)
			}
			isIntact[i] = verdict.IsIntact()
			return nil
		})
	}
	return isIntact, reads.Wait()
}

// rewrite copies the chunks of portions into new packs. They share those, because each small save leaves a pack that is
// partly used.
func (d *draft) rewrite(ctx context.Context, portions []portion, advance func(portion) error) error {
	options := pack.WriterOptions{NewName: d.head.NewPackName, PackSize: pack.DefaultPackSize, MaxBytes: d.room()}
	for _, p := range portions { // a huge workspace has larger packs, which keep its record small
		options.PackSize = max(options.PackSize, p.pack.Size)
	}
	added, err := writePacks(ctx, d.writer.Series.Packs(), options, func(to *pack.Writer) error {
		for _, p := range portions {
			for digest := range p.from.used.Chunks(p.pack.Name) {
				if err := to.Copy(ctx, p.from.reader, digest); err != nil {
					return fmt.Errorf("rewriting the pack %s: %w", p.pack.Name, err)
				}
			}
			if err := advance(p); err != nil {
				return err
			}
		}
		return nil
	})
	d.packs = slices.Concat(d.packs, added)
	return err
}
