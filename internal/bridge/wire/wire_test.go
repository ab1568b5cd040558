package wire_test

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"reflect"
	"slices"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// The bytes are what other releases, and programs by others, send and expect.
func TestVectors(t *testing.T) {
	for name, c := range map[string]struct {
		message interface{ Encode([]byte) []byte }
		want    string
	}{
		"nothing": {&wire.Request{}, ""},
		"hello":   {&wire.Request{Operation: wire.OpHello, Offset: wire.Version, Text: "m"}, "0201" + "0c01" + "1b016d"},
		"read":    {&wire.Request{Operation: wire.OpRead, At: wire.FileRef{Handle: 7}, Offset: 300, Size: 4096}, "0206" + "05020207" + "0cac02" + "0e8020"},
		"time":    {&wire.Request{Operation: wire.OpSetAttr, Mask: wire.AttrMtime, Mtime: -2}, "020a" + "1204" + "1603"},
		"error":   {&wire.Reply{Error: wire.ErrorOf(fs.ErrNotExist)}, "0202"},
		"listing": {
			&wire.Reply{Listings: []wire.Listing{{Entries: []wire.Entry{
				{}, {Name: "a", Attributes: wire.Attributes{ID: wire.FileID{Device: 1, Inode: 2}, Type: wire.TypeDir}},
			}}}},
			"0b11" + "0500" + "050d" + "030161" + "0508" + "0304" + "02010402" + "0402",
		},
	} {
		if got := hex.EncodeToString(c.message.Encode(nil)); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestAFieldFromALaterReleaseIsSkipped(t *testing.T) {
	known := (&wire.Request{Operation: wire.OpStat, Name: "a"}).Encode(nil)
	later := append([]byte{0xfe, 0x01, 5, 0xff, 0x01, 2, 'x', 'y'}, known...)
	var q wire.Request
	if err := q.Decode(later); err != nil || q.Operation != wire.OpStat || q.Name != "a" {
		t.Errorf("%+v, %v", q, err)
	}
}

func FuzzMessages(f *testing.F) {
	f.Add((&wire.Request{Operation: wire.OpWrite, At: wire.FileRef{Path: "a/b"}, Data: []byte("data")}).Encode(nil))
	f.Add((&wire.Reply{Listings: []wire.Listing{{Entries: []wire.Entry{{Name: "a"}}}}, Text: "b"}).Encode(nil))
	f.Fuzz(func(t *testing.T, text []byte) {
		var q, q2 wire.Request
		if q.Decode(text) == nil {
			if err := q2.Decode(q.Encode(nil)); err != nil || !reflect.DeepEqual(normalize(q), normalize(q2)) {
				t.Errorf("%+v\n%+v, %v", q, q2, err)
			}
		}
		var r, r2 wire.Reply
		if r.Decode(text) == nil {
			if err := r2.Decode(r.Encode(nil)); err != nil || fmt.Sprint(r) != fmt.Sprint(r2) {
				t.Errorf("%+v\n%+v, %v", r, r2, err)
			}
		}
	})
}

// normalize makes no difference between no bytes and none.
func normalize(q wire.Request) wire.Request {
	q.Data = append([]byte{}, q.Data...)
	return q
}

func TestASmallMessageCanOvertakeALargeOneWithTheSameID(t *testing.T) {
	large := wire.Message{Type: wire.MsgNotification, Body: make([]byte, 3*wire.MaxFrameSize)}
	_, _ = rand.Read(large.Body)
	small := wire.Message{Type: wire.MsgNotification, Body: []byte("small")}
	r := wire.Reassembler{Limit: len(large.Body)}
	var got []wire.Message
	for frame := range wire.Frames(large) {
		for _, frame := range append(slices.Collect(wire.Frames(small)), frame) {
			m, complete, err := r.Add(frame)
			if err != nil || len(frame) > wire.MaxFrameSize {
				t.Fatalf("a frame of %d bytes: %v", len(frame), err)
			}
			if complete {
				got = append(got, m)
			}
		}
	}
	if !reflect.DeepEqual(got, []wire.Message{small, small, small, small, large}) {
		t.Errorf("%d messages arrived, or they were altered", len(got))
	}
}

func TestReassemblyMemoryIsLimited(t *testing.T) {
	frames := slices.Collect(wire.Frames(wire.Message{Type: wire.MsgRequest, Body: make([]byte, 2*wire.MaxFrameSize)}))
	for want, sequence := range map[error][][]byte{wire.ErrTooLarge: frames[:2], wire.ErrInvalidFrame: {frames[0], frames[0]}} {
		r := wire.Reassembler{Limit: wire.MaxFrameSize}
		_, _, first := r.Add(sequence[0])
		if _, _, second := r.Add(sequence[1]); first != nil || !errors.Is(second, want) {
			t.Errorf("got %v and %v, want %v", first, second, want)
		}
	}
}

func FuzzFrames(f *testing.F) {
	f.Add([]byte{0x81, 1, 'a'}, []byte{1, 1, 'b'})
	f.Fuzz(func(_ *testing.T, a, b []byte) {
		joiner := wire.Reassembler{Limit: 10}
		_, _, _ = joiner.Add(a)
		_, _, _ = joiner.Add(b)
	})
}

func TestErrorsKeepTheirMeaning(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.ENOENT, syscall.ENOSPC, syscall.ESTALE, syscall.EIO} {
		if got := wire.ErrorOf(fmt.Errorf("open: %w", errno)).Errno(); got != errno {
			t.Errorf("%v becomes %v", errno, got)
		}
	}
	if wire.ErrorOf(nil) != 0 || wire.Error(0).Errno() != 0 {
		t.Error("no error becomes one")
	}
	if got := wire.ErrorOf(errors.New("other")).Errno(); got != syscall.EIO {
		t.Errorf("an error without a number becomes %v", got)
	}
	if got := wire.ErrorOf(errors.ErrUnsupported).Errno(); got != syscall.ENOTSUP { // else posix_fallocate fails where it could do without
		t.Errorf("what a system does not offer becomes %v", got)
	}
	if got := wire.Error(1000).Errno(); got != syscall.EIO {
		t.Errorf("one of a later release becomes %v", got)
	}
}
