package wire

import (
	"encoding/binary"
	"errors"
	"iter"
)

const (
	// MaxFrameSize is in bytes. Sealed, it is the longest message that Noise allows.
	MaxFrameSize = 65535 - 16

	// MaxMessageSize is in bytes: a folder with some 100,000 names fits.
	MaxMessageSize = 16 << 20

	// maxBuffered is how much of unfinished messages an end keeps for the other.
	maxBuffered = 4 * MaxMessageSize
)

// MessageType says what a frame is a part of.
type MessageType byte

// The sorts of messages. The number of a sign of life is the time of who sends it, in
// microseconds since some moment. Its body is a uvarint, the time of the other end as far as
// it has told: by how much that is late, it knows how long the way is.
const (
	MsgHeartbeat    MessageType = iota // a sign of life
	MsgRequest                         // a [Request]
	MsgReply                           // the [Reply] to the request with the same number
	MsgNotification                    // [News]
)

// flagMore marks a frame whose message goes on in another one.
const flagMore = 0x80

// Message is a request or reply with its number, as a frame has it.
type Message struct {
	Type MessageType
	ID   uint64
	Body []byte
}

// Frames cuts a message into frames: a byte with its sort and whether more follows, its
// number as a uvarint, and a part of its body. Between the frames of one message there
// may be those of others.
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

// Reassembler puts messages together again.
type Reassembler struct {
	partial  map[messageKey][]byte
	buffered int
}

type messageKey struct {
	typ MessageType
	id  uint64
}

// Errors of a peer that does not keep to the rules.
var (
	ErrInvalidFrame = errors.New("a frame that is none")
	ErrTooLarge     = errors.New("a message that is too long")
)

// Add takes the next frame, and says whether a message is whole with it.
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
