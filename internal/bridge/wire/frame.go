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

	// MaxDataSize is the most bytes that one request reads or writes.
	MaxDataSize = 1 << 20

	// MaxRequestSize is in bytes.
	MaxRequestSize = MaxDataSize + MaxFrameSize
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
	MsgShutdown                        // the sender has ended the session, and will not resume it
)

// Flags in the type byte of the frames of one message.
const (
	flagMore      = 0x80 // on every frame but the last
	flagContinued = 0x40 // on every frame but the first
)

// Message is an encoded message body with its type and ID.
type Message struct {
	Type MessageType
	ID   uint64
	Body []byte
}

// Frames splits a message into frames. A frame consists of one byte (the type and the flags), the
// message ID as a uvarint, and a part of the body. Only messages of a single frame may be sent
// between the frames of another.
func Frames(m Message) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		body := m.Body
		for typ := byte(m.Type); ; typ |= flagContinued {
			frame := make([]byte, 0, min(MaxFrameSize, len(body)+1+binary.MaxVarintLen64))
			frame = append(frame, typ)
			frame = binary.AppendUvarint(frame, m.ID)
			n := min(len(body), MaxFrameSize-len(frame))
			frame = append(frame, body[:n]...)
			body = body[n:]
			if len(body) > 0 {
				frame[0] |= flagMore
			}
			if !yield(frame) || len(body) == 0 {
				return
			}
		}
	}
}

// Reassembler rebuilds messages from frames. It is not safe for concurrent use.
type Reassembler struct {
	Limit   int    // the size in bytes of the largest body
	partial []byte // the start of the message whose last frame has not arrived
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
	id, n := binary.Uvarint(frame[1:])
	if n <= 0 {
		return m, false, ErrInvalidFrame
	}
	m = Message{Type: MessageType(frame[0] &^ (flagMore | flagContinued)), ID: id, Body: frame[1+n:]}
	more := frame[0]&flagMore != 0
	continued := frame[0]&flagContinued != 0
	expectsContinuation := len(r.partial) > 0
	switch {
	case !more && !continued:
		return m, true, nil
	case continued != expectsContinuation:
		return Message{}, false, ErrInvalidFrame
	case len(r.partial)+len(m.Body) > r.Limit:
		return Message{}, false, ErrTooLarge
	}
	r.partial = append(r.partial, m.Body...)
	if more {
		return Message{}, false, nil
	}
	m.Body, r.partial = r.partial, nil
	return m, true, nil
}
