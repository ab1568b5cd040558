//go:build linux

package upperdir

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// earlyPass stores the chunks of changed files while the tenant may still write to them. It keeps a note of each, so
// that a freeze only has to find out which of them have changed again.
type earlyPass struct {
	saver *saver
	files *table.Dense[earlyFile]
	// notes holds the notes of each file in a row. They take under 60 bytes each, which is 0.1% of a large file.
	notes   *scratchFile
	reader  *reader // of notes
	scratch []byte
	mac     fingerprinter
	cutter  format.Cutter
	// room is how much more all early passes of the save may read. It starts at the size of the filesystem, because a
	// tenant can keep writing ahead of the pass, and deleting behind it.
	room int64
	// isExhausted is set if there is no room for more chunks or notes.
	isExhausted bool
}

// earlyFile is what an early pass knows of one inode.
type earlyFile struct {
	offset int64 // of its first note
	// ctime is 0 unless the notes are the file's whole content for as long as it keeps that ctime.
	ctime     int64
	bytes     int64 // of all its chunks
	notes     uint32
	hasXattrs bool
}

// note describes a chunk that the sink contains.
type note struct {
	format.Extent
	fingerprint fingerprint
}

// fingerprint shows whether a chunk has changed, in a fraction of the time that its digest takes.
type fingerprint [16]byte

// fingerprinter computes GMAC, which processors have instructions for. The key is new for each save, and neither it nor
// a result leaves the agent. Whatever a tenant writes, two different chunks thus get one fingerprint with a
// probability of less than 2^-110 (NIST SP 800-38D). For the same reason, the nonce need not change.
type fingerprinter struct {
	gcm   cipher.AEAD
	nonce [12]byte
}

func newFingerprinter() (fingerprinter, error) {
	key := make([]byte, 16)
	_, _ = rand.Read(key) // never fails
	block, err := aes.NewCipher(key)
	if err != nil {
		return fingerprinter{}, err
	}
	gcm, err := cipher.NewGCM(block)
	return fingerprinter{gcm: gcm}, err
}

func (f *fingerprinter) of(data []byte) fingerprint {
	return fingerprint(f.gcm.Seal(nil, f.nonce[:], nil, data))
}

func newEarlyPass(s *saver) (*earlyPass, error) {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(s.stack.Upper.Fd(), &fs); err != nil {
		return nil, os.NewSyscallError("statfs", err)
	}
	mac, err := newFingerprinter()
	if err != nil {
		return nil, fmt.Errorf("create a key for comparing chunks: %w", err)
	}
	return &earlyPass{
		saver: s, files: table.NewDense[earlyFile](s.stack.Tables), notes: s.newScratchFile(), mac: mac,
		room: int64(fs.Blocks) * fs.Bsize,
	}, nil
}

func (p *earlyPass) close() { p.notes.close() }

// errExhausted ends an early pass. The freeze copies what is left.
var errExhausted = errors.New("the early pass has no more room")

// run stores the changed files that earlier passes have missed. Every write after start gives its file a later ctime.
func (p *earlyPass) run(ctx context.Context, start time.Time) error {
	c := p.saver.newComparison(ctx)
	err := c.run(ctx, func(e *format.Entry) error {
		if !p.isWorthReading(e) {
			return nil
		}
		return p.readFile(ctx, c.upper, e, start)
	})
	p.reader = newReader(p.notes, p.notes.size())
	if errors.Is(err, errExhausted) {
		p.isExhausted = true
		return nil
	}
	return err
}

// readFile may see a mixture of the file's states, or only a part of it. Each note is true all the same.
func (p *earlyPass) readFile(ctx context.Context, upper *directory, e *format.Entry, start time.Time) error {
	file := earlyFile{offset: p.notes.size()}
	defer func() { p.files.Set(e.Inode.Number, file) }()
	var storeErr error // unlike an error of reading, it never means that the file has vanished
	err := p.cutter.Cut(e.Content, func(offset int64, data []byte) error {
		storeErr = p.store(ctx, offset, data)
		if storeErr == nil {
			file.notes++
			file.bytes += int64(len(data))
		}
		return storeErr
	})
	if storeErr != nil {
		return storeErr
	}
	if err != nil {
		return ignoreVanished(err)
	}
	isStill := e.Inode.Ctime <= start.UnixNano()
	if !isStill {
		return nil
	}
	file.ctime = e.Inode.Ctime
	err = upper.load(e)
	file.hasXattrs = err != nil || len(e.Xattrs) > 0 || !e.Inode.LacksOrigin // after an error, the freeze looks for itself
	return nil
}

func (p *earlyPass) store(ctx context.Context, offset int64, data []byte) error {
	p.room -= format.RoundUp(int64(len(data)), format.DiskBlock)
	if p.room < 0 {
		return errExhausted
	}
	digest, err := p.saver.put(ctx, data)
	if err != nil {
		return err
	}
	sum := p.mac.of(data)
	p.scratch = format.AppendNumbers(p.scratch[:0], uint64(offset), uint64(len(data)))
	p.scratch = append(p.scratch, digest[:]...)
	p.scratch = append(p.scratch, sum[:]...)
	if err := p.notes.append(p.scratch); err != nil {
		return errExhausted
	}
	return nil
}

func (p *earlyPass) readNote() (n note) {
	n.Offset = p.reader.number()
	n.Length = p.reader.number()
	p.reader.read(n.Digest[:])
	p.reader.read(n.fingerprint[:])
	return n
}

// unread returns how many bytes of e no early pass has read, in whatever state.
func (p *earlyPass) unread(e *format.Entry) int64 {
	if p.isCurrent(e) {
		return 0
	}
	return max(0, dataBytes(e)-p.files.Get(e.Inode.Number).bytes)
}

// isWorthReading reports whether an early pass should read e. It reads a file again only if that has grown much, and
// if it can finish, because the new notes replace the old ones.
func (p *earlyPass) isWorthReading(e *format.Entry) bool {
	if !needsReading(e) {
		return false
	}
	if p.files.Get(e.Inode.Number).notes == 0 {
		return true
	}
	return p.unread(e) > fewChanges && dataBytes(e) <= p.room
}

// isCurrent reports whether e has not changed since an early pass has read it.
func (p *earlyPass) isCurrent(e *format.Entry) bool {
	ctime := p.files.Get(e.Inode.Number).ctime
	return ctime != 0 && ctime == e.Inode.Ctime
}

// knowsNoXattrs reports whether e is certain to be a file without extended attributes.
func (p *earlyPass) knowsNoXattrs(e *format.Entry) bool {
	return e.HasContent() && p.isCurrent(e) && !p.files.Get(e.Inode.Number).hasXattrs
}

// compare visits the chunks of a file of the frozen filesystem. Only those that the sink does not have from an early
// pass come with their data.
func (p *earlyPass) compare(ctx context.Context, e *format.Entry, visit format.VisitChunk) error {
	file := p.files.Get(e.Inode.Number)
	if file.notes > 0 {
		p.reader.seek(file.offset)
	}
	if p.isCurrent(e) {
		return p.replay(file.notes, visit)
	}
	latest := note{Extent: format.Extent{Offset: -1}}
	return p.cutter.Cut(e.Content, func(offset int64, data []byte) error {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		for ; file.notes > 0 && latest.Offset < offset; file.notes-- {
			latest = p.readNote()
			if p.reader.err != nil {
				return p.reader.err
			}
		}
		isInSamePlace := latest.Offset == offset && latest.Length == int64(len(data))
		if isInSamePlace && latest.fingerprint == p.mac.of(data) {
			return visit(latest.Extent, nil)
		}
		return visit(format.Extent{Offset: offset, Length: int64(len(data))}, data)
	})
}

// replay visits the chunks of the next notes.
func (p *earlyPass) replay(notes uint32, visit format.VisitChunk) error {
	for range notes {
		n := p.readNote()
		if p.reader.err != nil {
			return p.reader.err
		}
		if err := visit(n.Extent, nil); err != nil {
			return err
		}
	}
	return nil
}
