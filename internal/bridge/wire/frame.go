package wire

import (
	"encoding/binary"
	"errors"
	"iter"
)

const (
	// MaxFrameSize is in bytes. With the 16-byte authentication tag, it is the largest Noise
	// message.
	MaxFrameSize = 65535 - 16

	// MaxMessageSize is in bytes. It fits the listing of a directory with about 100,000 entries.
	MaxMessageSize = 16 << 20

	// maxBuffered limits the bytes of incomplete messages that a Reassembler holds.
	maxBuffered = 4 * MaxMessageSize
)

// MessageType identifies what the body of a [Message] encodes.
type MessageType byte

// The message types.
//
// A heartbeat's ID is the sender's clock, in microseconds since an arbitrary start. Its body, if
// any, is a uvarint: the sender's estimate of the receiver's clock, based on the last heartbeat it
// received. The estimate lags the receiver's clock by one round-trip time.
const (
	MsgHeartbeat    MessageType = iota // keeps the connection alive
	MsgRequest                         // a [Request]
	MsgReply                           // the [Reply] to the request with the same ID
	MsgNotification                    // a [Notification]
)

// flagMore is set in the type byte of every frame of a message but the last.
const flagMore = 0x80

// Message is an encoded message body with its type and ID.
type Message struct {
	Type MessageType
	ID   uint64
	Body []byte
}

// Frames splits a message into frames. A frame consists of one byte (the type and flagMore), the
// message ID as a uvarint, and a part of the body. Frames of different messages may be interleaved.
func Frames(m Message) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for body := m.Body; ; {
			frame := make([]byte, 0, min(MaxFrameSize, len(body)+1+binary.MaxVarintLen64))
			frame = binary.AppendUvarint(append(frame, byte(m.Type)), m.ID)
			n := min(len(body), MaxFrameSize-len(frame))
			frame, body = append(frame, body[:n]...), body[n:]
			if len(body) > 0 {
				frame[0] |= flagMore
			}
			if !yield(frame) || len(body) == 0 {
				return
			}
		}
	}
}

// Reassembler rebuilds messages from frames. The zero value is ready to use. It is not safe for
// concurrent use.
type Reassembler struct {
	partial  map[messageKey][]byte
	buffered int
}

type messageKey struct {
	typ MessageType
	id  uint64
}

// Errors for a peer that violates the protocol.
var (
	ErrInvalidFrame = errors.New("invalid frame")
	ErrTooLarge     = errors.New("message is too large")
)

// Add consumes the next frame. If the frame completes a message, Add returns that message and true.
// It fails with [ErrInvalidFrame] or [ErrTooLarge].
func (r *Reassembler) Add(frame []byte) (m Message, complete bool, err error) {
	if len(frame) == 0 {
		return m, false, ErrInvalidFrame
	}
	number, n := binary.Uvarint(frame[1:])
	if n <= 0 {
		return m, false, ErrInvalidFrame
	}
	k, part := messageKey{MessageType(frame[0] &^ flagMore), number}, frame[1+n:]
	before, started := r.partial[k]
	if frame[0]&flagMore == 0 && !started {
		return Message{k.typ, number, part}, true, nil
	}
	if len(before)+len(part) > MaxMessageSize || r.buffered+len(part) > maxBuffered {
		return m, false, ErrTooLarge
	}
	body := append(before, part...)
	if frame[0]&flagMore == 0 {
		delete(r.partial, k)
		r.buffered -= len(before)
		return Message{k.typ, number, body}, true, nil
	}
	if r.partial == nil {
		r.partial = map[messageKey][]byte{}
	}
	r.partial[k] = body
	r.buffered += len(part)
	return m, false, nil
}
