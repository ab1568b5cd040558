package proxy

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Client implements storage.Storage with a Server. It has no state, and may be copied.
//
// An error is fs.ErrExist, fs.ErrNotExist or io.EOF only if the Server's storage has returned that.
type Client struct {
	// Socket is the path of the Server's socket.
	Socket string
	// Dir is the directory of the Server's storage that is this storage. No name leads outside it. The root is ".".
	Dir string
	// Caller names whom the calls are for, such as a Pod. The Server runs a limited number at once for each.
	Caller string
	// Timeout limits each call. One that moves content gets more time, according to its size.
	Timeout time.Duration
}

var _ storage.Storage = Client{}

// resolve returns the Server's name for a file or directory.
func (c Client) resolve(name string) (string, error) {
	if !fs.ValidPath(c.Dir) || !fs.ValidPath(name) {
		return "", fmt.Errorf("%.100q is not a name in the store", c.Dir+"/"+name)
	}
	return path.Join(c.Dir, name), nil
}

// ReadAt implements storage.Storage.
func (c Client) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	name, err := c.resolve(name)
	if err != nil {
		return 0, err
	}
	for done := 0; ; {
		part := p[done:min(len(p), done+maxRead)]
		n, err := c.readPart(ctx, name, part, offset+int64(done))
		done += n
		if err != nil || done == len(p) {
			return done, err
		}
	}
}

func (c Client) readPart(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	var n int
	err := c.repeatable(ctx, func(s *session) (err error) {
		n, err = s.read(request{Op: OpRead, Name: name, Offset: offset, Length: len(p)}, p)
		return err
	})
	if err != nil {
		return 0, err
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// read returns less than len(p) only if the file ends there.
func (s *session) read(reading request, p []byte) (int, error) {
	r, err := s.exchange(reading, nil, withQueue(int64(len(p))))
	for n := 0; err == nil; r, err = s.receive(reading) {
		leavesGap := r.At != n && r.At != 0
		if leavesGap || r.Size < 0 || r.Size > len(p)-r.At {
			return 0, invalidResponse("has the wrong range")
		}
		n = r.At + r.Size
		if err := s.readPayload(p[r.At:n]); err != nil {
			return 0, err
		}
		if r.More {
			continue
		}
		if n < len(p) && !r.EOF {
			return 0, invalidResponse("has the wrong size")
		}
		return n, nil
	}
	return 0, err
}

// List implements storage.Storage.
func (c Client) List(ctx context.Context, dir string) ([]storage.Entry, error) {
	return c.list(ctx, OpList, dir, "")
}

// ListPrefix implements storage.Storage.
func (c Client) ListPrefix(ctx context.Context, dir, prefix string) ([]storage.Entry, error) {
	return c.list(ctx, OpList, dir, prefix)
}

// ListAll implements storage.Storage.
func (c Client) ListAll(ctx context.Context, dir string) ([]storage.Entry, error) {
	return c.list(ctx, OpListAll, dir, "")
}

func (c Client) list(ctx context.Context, op Op, dir, prefix string) ([]storage.Entry, error) {
	dir, err := c.resolve(dir)
	if err != nil {
		return nil, err
	}
	var entries []storage.Entry
	err = c.repeatable(ctx, func(s *session) (err error) {
		entries, err = s.list(request{Op: op, Name: dir, Prefix: prefix})
		return err
	})
	return entries, err
}

func (s *session) list(listing request) ([]storage.Entry, error) {
	r, err := s.exchange(listing, nil, 0)
	var entries []storage.Entry
	size := 0
	for ; err == nil; r, err = s.receive(listing) {
		for _, entry := range r.Entries {
			if listing.isInvalidEntry(entry) {
				return nil, invalidResponse("lists an invalid name")
			}
			size += len(entry.Name) + entryOverhead
		}
		if size > maxListing {
			return nil, fmt.Errorf("a directory of the store has more than %d entries, which is too many", len(entries))
		}
		entries = append(entries, r.Entries...)
		if !r.More {
			slices.SortStableFunc(entries, func(a, b storage.Entry) int { return strings.Compare(a.Name, b.Name) })
			return entries, nil
		}
	}
	return nil, err
}

// Copy implements storage.Storage.
func (c Client) Copy(ctx context.Context, from, to string) error {
	from, err := c.resolve(from)
	if err != nil {
		return err
	}
	to, err = c.resolve(to)
	if err != nil {
		return err
	}
	// It is not repeated, because the second attempt could find the file of the first, and return fs.ErrExist.
	s, err := c.open(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	_, err = s.exchange(request{Op: OpCopy, Name: to, From: from}, nil, typicalCopySize)
	return err
}

// Delete implements storage.Storage.
func (c Client) Delete(ctx context.Context, name string) error {
	name, err := c.resolve(name)
	if err != nil {
		return err
	}
	return c.call(ctx, request{Op: OpDelete, Name: name})
}

// Probe has the Server test now that its storage is reachable, and fences. Errors: storage.ErrCannotFence.
func (c Client) Probe(ctx context.Context) error { return c.call(ctx, request{Op: opProbe}) }

// call makes a call that may be repeated, and whose response has nothing but its result.
func (c Client) call(ctx context.Context, r request) error {
	return c.repeatable(ctx, func(s *session) error {
		_, err := s.exchange(r, nil, 0)
		return err
	})
}

// Create implements storage.Storage.
func (c Client) Create(ctx context.Context, name string) (storage.Writer, error) {
	name, err := c.resolve(name)
	if err != nil {
		return nil, err
	}
	s, err := c.start(ctx, func(s *session) error {
		_, err := s.exchange(request{Op: OpCreate, Name: name}, nil, 0)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &writer{session: s, name: name}, nil
}
