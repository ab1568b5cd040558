package pack

import (
	"context"
	"fmt"
	"os"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// packFile is a pack that is being written. It outlives the call that creates it, so it has a context of its own, which
// is canceled if a call's context ends during that call.
type packFile struct {
	Pack
	index  []byte
	placed int64 // the bytes of the chunks in the index
	file   storage.Writer
	cancel context.CancelCauseFunc
	dir    Dir
	// cached is the file in Dir.Cache, or nil once that lacks anything that has been written.
	cached *os.File
	// committed gets the result of startCommit.
	committed chan error
}

func createPack(ctx context.Context, dir Dir, name string) (*packFile, error) {
	fileCtx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	p := &packFile{Pack: Pack{Name: name}, cancel: cancel, dir: dir}
	err := p.call(ctx, func() (err error) {
		p.file, err = dir.Storage.Create(fileCtx, dir.file(name))
		return err
	})
	if err != nil {
		cancel(err)
		return nil, err
	}
	p.cached = dir.openCached(name, os.O_CREATE)
	return p, nil
}

// place gives a chunk the next offset, and adds it to the index.
func (p *packFile) place(e entry) {
	e.offset = p.placed
	p.placed = e.end()
	p.index = appendEntry(p.index, e)
}

func (p *packFile) call(ctx context.Context, call func() error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	stop := context.AfterFunc(ctx, func() { p.cancel(context.Cause(ctx)) })
	defer stop()
	if err := call(); err != nil {
		return fmt.Errorf("writing the pack %s: %w", p.Name, err)
	}
	return nil
}

func (p *packFile) write(ctx context.Context, data []byte) error {
	p.writeCached(data)
	return p.call(ctx, func() error {
		_, err := p.file.Write(data)
		return err
	})
}

func (p *packFile) writeCached(data []byte) {
	if p.cached == nil {
		return
	}
	if !p.dir.Cache.Reserve(p.dir.file(p.Name), int64(len(data))) {
		p.closeCached()
	} else if _, err := p.cached.Write(data); err != nil {
		p.closeCached()
	}
}

func (p *packFile) closeCached() {
	if p.cached != nil {
		p.cached.Close()
		p.cached = nil
	}
}

// startCommit completes the pack, and commits it in the background. After success, the caller must call awaitCommit.
func (p *packFile) startCommit(ctx context.Context) error {
	if err := p.write(ctx, p.index); err != nil {
		return err
	}
	if p.cached != nil {
		sealIndex(p.cached, p.Pack, p.index)
		markChunks(p.cached, p.Pack, 0, int(p.Chunks))
		p.closeCached()
	}
	p.index = nil
	p.committed = make(chan error, 1)
	go func() { p.committed <- p.file.Commit() }()
	return nil
}

// awaitCommit returns only when the commit has ended, but cancels that with ctx.
func (p *packFile) awaitCommit(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { p.cancel(context.Cause(ctx)) })
	defer stop()
	defer p.cancel(errEnded)
	if err := <-p.committed; err != nil {
		p.file.Abort()
		return fmt.Errorf("writing the pack %s: %w", p.Name, err)
	}
	return nil
}

func (p *packFile) abort() {
	p.closeCached()
	p.file.Abort()
	p.cancel(errEnded)
}
