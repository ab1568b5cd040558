package pack

import (
	"runtime"
	"sync"

	"github.com/klauspost/compress/zstd"
)

// The whole process shares one encoder and one decoder, which keep no state between chunks. Each has a few workers of
// up to 3 MiB, so their memory does not grow with the number of saves. A worker only computes, so nothing can block it.
var (
	sharedEncoder = sync.OnceValue(newEncoder)
	sharedDecoder = sync.OnceValue(newDecoder)
)

func workers() int { return min(runtime.GOMAXPROCS(0), 4) }

// newEncoder chooses the level for a node_modules of 243 MB, of which `tar | zstd -1` makes 53.9 MB. Its file chunks take
// 55.8 MB and 2.0 CPU seconds at this level, and 59.1 MB and 1.6 seconds at the fastest. Noise takes 0.02 seconds for 100 MB.
func newEncoder() *zstd.Encoder {
	encoder, err := zstd.NewWriter(nil,
		zstd.WithEncoderLevel(zstd.SpeedDefault),
		zstd.WithEncoderConcurrency(workers()),
		zstd.WithWindowSize(MaxChunk),
		zstd.WithLowerEncoderMem(true),
		zstd.WithSingleSegment(true), // so that each frame states its plain size
		zstd.WithEncoderCRC(false),   // the digest covers the content
	)
	if err != nil {
		panic(err) // the options are constants
	}
	return encoder
}

// newDecoder returns a decoder that stops at MaxChunk, whatever its input claims.
func newDecoder() *zstd.Decoder {
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(min(runtime.GOMAXPROCS(0), 16)), zstd.WithDecoderMaxMemory(MaxChunk))
	if err != nil {
		panic(err) // the options are constants
	}
	return decoder
}

// encode returns the smaller form of a chunk: plain itself, or its compressed bytes in *scratch.
func encode(plain []byte, scratch *[]byte) (stored []byte, how encoding) {
	*scratch = sharedEncoder().EncodeAll(plain, (*scratch)[:0])
	if len(*scratch) < len(plain) {
		return *scratch, encodingZstd
	}
	return plain, encodingRaw
}

// decode returns the plain bytes of a chunk, in buf if that has the capacity, and reports whether they have its digest.
func decode(e entry, stored, buf []byte) (plain []byte, isIntact bool) {
	if e.encoding == encodingRaw {
		plain = append(buf[:0], stored...)
		return plain, Sum(plain) == e.digest
	}
	plain, err := sharedDecoder().DecodeAll(stored, buf[:0])
	return plain, err == nil && Sum(plain) == e.digest
}
