// Package wire is what the two ends of a bridge say to each other. The end that mounts
// sends requests, the end that shares a folder answers each with one reply, and tells news
// of the folders that it has listed.
//
// A message is a row of fields. Each begins with its number: twice the number for a
// uvarint, twice the number and one for bytes, which have their length as a uvarint in
// front. A field that is zero or empty is left out, and one that is not known is passed
// over, so fields can be added without a new [Version]. Numbers below zero are written
// as zigzag varints.
//
// Messages travel in frames, see [Frames].
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

// Version is that of the messages. Ends with other versions do not talk to each other.
const Version = 1

// Operation says what is asked for.
type Operation uint64

// The operations, and what they take beside a place. What is not listed here is in the reply.
const (
	OpHello     Operation = iota + 1 // Offset: the version; Text: whose session this is
	OpStat                           // Name
	OpList                           // Size: how many entries of folders beneath may come too
	OpOpen                           // Flags; Size: the content may come too if it is no longer
	OpCreate                         // Name, Flags, Mode
	OpRead                           // Handle, Offset, Size; with attributes if the data is of one moment
	OpWrite                          // Handle, Offset, Flags, Data
	OpSync                           // Handle
	OpClose                          // Handle
	OpSetAttr                        // Changes, and Mode, Size, Mtime, Atime
	OpMkdir                          // Name, Mode
	OpUnlink                         // Name
	OpRmdir                          // Name
	OpRename                         // Name, To, NewName
	OpLink                           // To, NewName
	OpSymlink                        // Name, Text: where it leads
	OpReadlink                       //
	OpStatFS                         //
	OpAllocate                       // Handle, Offset, Size, Flags
	OpReadFiles                      // Names: the files in a folder whose content is wanted; Size: of the largest
	OpFlush                          // Handle: what Close does, and the file stays open
)

// Flags of Open, Create and Write.
type Flags uint64

// The flags.
const (
	FlagRead Flags = 1 << iota
	FlagWrite
	FlagTruncate  // cut to nothing
	FlagExclusive // there must be none
	FlagAppend    // Write: at the end, wherever that is now
	FlagKeepSize  // Allocate: the file becomes no longer
)

// AttrMask say which attributes are to be changed.
type AttrMask uint64

// The attributes that can be changed.
const (
	AttrMode AttrMask = 1 << iota
	AttrSize
	AttrMtime
	AttrAtime
)

// TimeNow is the time when a file is changed, by the clock of the end that shares.
const TimeNow = math.MinInt64

// FileID says which file something is, whatever its name is. It is not zero. A disk gives the
// number of a file that is gone to another one, which was born later.
type FileID struct {
	Device, Inode uint64
	Btime         int64 // in nanoseconds since 1970; 0: this disk does not know
}

// FileRef is a file or folder: an open one, or one by its path from the shared folder. The
// path must lead to the file that is meant still, where that is said.
type FileRef struct {
	Handle uint64
	Path   string
	ID     FileID
}

// Request is what the end that mounts asks for.
type Request struct {
	Operation    Operation
	At, To       FileRef
	Name         string // in the folder At
	Names        []string
	NewName      string // in the folder To
	Offset, Size uint64
	Flags        Flags
	Mask         AttrMask
	Mode         uint64
	Mtime, Atime int64 // in nanoseconds since 1970, or Now
	Text         string
	Data         []byte
}

// FileType is what a file is.
type FileType uint64

// The kinds. There are no others on a bridge.
const (
	TypeRegular FileType = iota + 1
	TypeDir
	TypeSymlink
)

// Attributes are what is known of a file.
type Attributes struct {
	ID           FileID
	Type         FileType
	Mode, Links  uint64
	Size, Blocks uint64 // a block has 512 bytes
	Mtime, Ctime int64
	Atime        int64
}

// Entry is one name in a folder.
type Entry struct {
	Name       string
	Attributes Attributes
	Data       []byte // Contents: of the whole file
}

// Listing is all that is in a folder.
type Listing struct {
	Dir     Attributes
	Entries []Entry
	Watched uint64 // 1: there will be news of it
}

// Interval is when something was looked at, or done, by a clock of the end that shares. It
// was so at some moment between both: what was seen in a later interval is newer, and of
// two that overlap nobody knows.
type Interval struct{ Start, End uint64 }

// Reply is the answer to a request.
type Reply struct {
	Error          Error
	Interval       Interval
	Attributes     Attributes
	Handle         uint64
	Listings       []Listing // List: of the folder, and of those beneath; Contents: what there was time for
	Data           []byte
	Text           string
	Blocks         uint64 // Space, in blocks of 4096 bytes
	BlocksFree     uint64
	Files          uint64
	FilesFree      uint64
	NameMax        uint64
	ReadOnly       uint64     // Hello: 1 where nothing may be changed
	DeferredErrors uint64     // Write: 1 where the disk may say only at Flush, Sync or Close that it has no room
	Parent         Attributes // of the one in which a name was made, changed or removed: who did it asks next
}

// Notification is what was seen when something had changed in folders that are watched.
type Notification struct {
	Interval Interval
	Events   []Event
	Overflow uint64 // 1: more has changed, and nobody knows what
}

// Event is what a name in a folder leads to now: to nothing where there are no attributes.
// Without a name it is about the folder itself.
type Event struct {
	Dir        FileID
	Name       string
	Attributes Attributes
}

// message is what has numbered fields: the first has number 1. A number is never used
// for something else, and a field's type never changes.
type message interface{ fields() []any }

func (i *FileID) fields() []any       { return []any{&i.Device, &i.Inode, &i.Btime} }
func (p *FileRef) fields() []any      { return []any{&p.Handle, &p.Path, &p.ID} }
func (e *Entry) fields() []any        { return []any{&e.Name, &e.Attributes, &e.Data} }
func (l *Listing) fields() []any      { return []any{&l.Dir, &l.Entries, &l.Watched} }
func (i *Interval) fields() []any     { return []any{&i.Start, &i.End} }
func (n *Notification) fields() []any { return []any{&n.Interval, &n.Events, &n.Overflow} }
func (n *Event) fields() []any        { return []any{&n.Dir, &n.Name, &n.Attributes} }

func (r *Request) fields() []any {
	return []any{
		(*uint64)(&r.Operation), &r.At, &r.To, &r.Name, &r.NewName, &r.Offset, &r.Size, (*uint64)(&r.Flags), (*uint64)(&r.Mask),
		&r.Mode, &r.Mtime, &r.Atime, &r.Text, &r.Data, &r.Names,
	}
}

func (a *Attributes) fields() []any {
	return []any{
		&a.ID, (*uint64)(&a.Type), &a.Mode, &a.Links, &a.Size, &a.Blocks, &a.Mtime, &a.Ctime, &a.Atime,
	}
}

func (r *Reply) fields() []any {
	return []any{
		(*uint64)(&r.Error), &r.Interval, &r.Attributes, &r.Handle, &r.Listings, &r.Data, &r.Text,
		&r.Blocks, &r.BlocksFree, &r.Files, &r.FilesFree, &r.NameMax, &r.ReadOnly, &r.DeferredErrors, &r.Parent,
	}
}

// Encode adds a request to b.
func (r *Request) Encode(b []byte) []byte { return encode(b, r) }

// Encode adds a reply to b.
func (r *Reply) Encode(b []byte) []byte { return encode(b, r) }

// Encode adds news to b.
func (n *Notification) Encode(b []byte) []byte { return encode(b, n) }

// Decode reads news.
func (n *Notification) Decode(b []byte) error { return decode(b, n) }

// Decode reads a request. Its Data is a part of b.
func (r *Request) Decode(b []byte) error { return decode(b, r) }

// Decode reads a reply. Its Data is a part of b.
func (r *Reply) Decode(b []byte) error { return decode(b, r) }

func encode(b []byte, m message) []byte {
	for i, f := range m.fields() {
		number := uint64(i+1) << 1
		switch f := f.(type) {
		case *uint64:
			b = encodeNumber(b, number, *f)
		case *int64:
			b = encodeNumber(b, number, uint64(*f)<<1^uint64(*f>>63))
		case *string:
			b = encodeBytes(b, number, *f)
		case *[]byte:
			b = encodeBytes(b, number, *f)
		case *[]string:
			for _, text := range *f {
				b = append(binary.AppendUvarint(binary.AppendUvarint(b, number|1), uint64(len(text))), text...)
			}
		case *[]Entry:
			b = encodeList(b, number, *f)
		case *[]Listing:
			b = encodeList(b, number, *f)
		case *[]Event:
			b = encodeList(b, number, *f)
		case message:
			b = encodeBytes(b, number, encode(nil, f))
		}
	}
	return b
}

// encodeList adds one field for each part of a list, also where that is empty.
func encodeList[T any, M interface {
	*T
	message
}](b []byte, number uint64, list []T) []byte {
	for i := range list {
		inner := encode(nil, M(&list[i]))
		b = binary.AppendUvarint(binary.AppendUvarint(b, number|1), uint64(len(inner)))
		b = append(b, inner...)
	}
	return b
}

func encodeNumber(b []byte, number, value uint64) []byte {
	if value == 0 {
		return b
	}
	return binary.AppendUvarint(binary.AppendUvarint(b, number), value)
}

func encodeBytes[T string | []byte](b []byte, number uint64, value T) []byte {
	if len(value) == 0 {
		return b
	}
	b = binary.AppendUvarint(binary.AppendUvarint(b, number|1), uint64(len(value)))
	return append(b, value...)
}

var errTruncated = errors.New("a message is cut")

func decode(b []byte, m message) error {
	fields := m.fields()
	for len(b) > 0 {
		key, n := binary.Uvarint(b)
		if n <= 0 {
			return errTruncated
		}
		value, k := binary.Uvarint(b[n:])
		if k <= 0 {
			return errTruncated
		}
		b = b[n+k:]
		var bytes []byte
		if key&1 != 0 {
			if value > uint64(len(b)) {
				return errTruncated
			}
			bytes, b = b[:value:value], b[value:]
		}
		number := key >> 1
		if number == 0 || number > uint64(len(fields)) {
			continue // of a later release
		}
		if err := decodeField(fields[number-1], key&1 != 0, value, bytes); err != nil {
			return err
		}
	}
	return nil
}

func decodeField(field any, isBytes bool, value uint64, bytes []byte) error {
	switch f := field.(type) {
	case *uint64:
		*f = value
	case *int64:
		*f = int64(value>>1) ^ -int64(value&1)
	default:
		if !isBytes {
			return fmt.Errorf("a number where a %T is expected", field)
		}
		return decodeBytes(field, bytes)
	}
	if isBytes {
		return fmt.Errorf("bytes where a %T is expected", field)
	}
	return nil
}

func decodeBytes(field any, bytes []byte) error {
	switch f := field.(type) {
	case *string:
		*f = string(bytes)
	case *[]byte:
		*f = bytes
	case *[]string:
		*f = append(*f, string(bytes))
	case *[]Entry:
		*f = append(*f, Entry{})
		return decode(bytes, &(*f)[len(*f)-1])
	case *[]Listing:
		*f = append(*f, Listing{})
		return decode(bytes, &(*f)[len(*f)-1])
	case *[]Event:
		*f = append(*f, Event{})
		return decode(bytes, &(*f)[len(*f)-1])
	case message:
		return decode(bytes, f)
	}
	return nil
}
