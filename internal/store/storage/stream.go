package storage

import (
	"bytes"
	"context"
	"io"
)

// Range is a part of a file.
type Range struct {
	Name   string
	Offset int64
	Length int
}

// Consumer reads all size bytes of content. Each further call starts again at the beginning of the range, and replaces
// what the earlier calls have read.
type Consumer func(content io.Reader, size int) error

// Streamer is a Storage that can pass content on while it arrives.
type Streamer interface {
	// Stream has the results of Storage.ReadAt, but gives the content to consume, once for each attempt.
	Stream(ctx context.Context, r Range, consume Consumer) (int, error)
}

// Stream implements Streamer for any storage. One that is no Streamer takes a buffer of the range's length.
func Stream(ctx context.Context, s Storage, r Range, consume Consumer) (int, error) {
	if streamer, ok := s.(Streamer); ok {
		return streamer.Stream(ctx, r, consume)
	}
	content := make([]byte, r.Length)
	n, err := s.ReadAt(ctx, r.Name, content, r.Offset)
	if consumeErr := consume(bytes.NewReader(content[:n]), n); consumeErr != nil {
		return 0, consumeErr
	}
	return n, err
}
