// Package wire defines the protocol between the two peers of a bridge: the mount, in the sandbox,
// and the client, on the computer that shares a directory. The mount sends requests. The client
// sends one reply to each, and notifications of changes in the directories that it has listed.
//
// A message is a sequence of fields. Each field starts with a tag: twice the field number for a
// uvarint, or twice the field number plus one for bytes, which are prefixed with their length as a
// uvarint. Zero and empty fields are omitted and unknown fields are skipped, so adding a field
// needs no new [Version]. Signed integers are zigzag varints.
//
// Messages are sent in frames, see [Frames].
//
// A session lasts across connections, and executes each request at most once. As in NFSv4.1 (RFC 8881, section 2.10.6),
// a request occupies a slot, its ID modulo [Slots], until the mount receives the reply. The client remembers the last
// reply in each slot, and returns it for a repeated ID.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"
)

// Version is the protocol version. Peers with different versions cannot connect.
const Version = 1

// Slots is how many requests a mount may have outstanding.
const Slots = 256

// BlockSize is the unit of the sizes in the reply to OpStatFS, in bytes.
const BlockSize = 4096

// MaxStallTimeout limits Reply.StallMillis.
const MaxStallTimeout = time.Hour

// MaxNames limits Request.Names.
const MaxNames = 256

// Operation is the type of a [Request].
type Operation uint64

// The operations. The comments list the [Request] fields that each uses besides At.
const (
	OpHello     Operation = iota + 1 // Offset: the protocol version; Text: the ID of the mount; Handle: the session to resume, if any
	OpStat                           // Name
	OpList                           // Size: how many entries of subdirectories to prefetch
	OpOpen                           // Flags; Size: also return the content if the file is no larger
	OpCreate                         // Name, Flags, Mode
	OpRead                           // Handle, Offset, Size; the reply has attributes only if the data is safe to cache
	OpWrite                          // Handle, Offset, Flags, Data; then as OpSetAttr, if Mask is set
	OpSync                           // Handle
	OpClose                          // Handle
	OpSetAttr                        // Mask, and Mode, Size, Mtime, Atime
	OpMkdir                          // Name, Mode
	OpUnlink                         // Name
	OpRmdir                          // Name
	OpRename                         // Name, To, NewName
	OpLink                           // To, NewName
	OpSymlink                        // Name, Text: the link's target
	OpReadlink                       //
	OpStatFS                         //
	OpAllocate                       // Handle, Offset, Size
	OpReadFiles                      // Names: files in the directory At to read whole; Size: skip larger files
	OpFlush                          // Handle: report the errors that OpClose would, but keep the file open
	OpNoop                           // takes the ID of a canceled request after a reconnect, to free its slot
)

// Flags modify OpOpen, OpCreate and OpWrite.
type Flags uint64

// The flags.
const (
	FlagRead Flags = 1 << iota
	FlagWrite
	FlagTruncate  // O_TRUNC
	FlagExclusive // O_EXCL
	FlagAppend    // OpWrite: ignore Offset and write at the current end of the file
)

// AttrMask selects the attributes that OpSetAttr changes.
type AttrMask uint64

// The attributes that OpSetAttr can change.
const (
	AttrMode AttrMask = 1 << iota
	AttrSize
	AttrMtime
	AttrAtime
)

// TimeNow, as Mtime or Atime of a request, means the client's current time, like UTIME_NOW.
const TimeNow = math.MinInt64

// FileID identifies a file independently of its names. A valid FileID is never zero. Filesystems
// reuse inode numbers, so it includes the creation time.
type FileID struct {
	Device, Inode uint64
	Btime         int64 // creation time in Unix nanoseconds, or a hash of the file handle; 0 if neither is available
}

// FileRef refers to a file or directory, by an open handle or by its path relative to the shared
// directory. If ID is set and the path now resolves to another file, the request fails with ESTALE.
type FileRef struct {
	Handle uint64
	Path   string
	ID     FileID
}

// Request is a filesystem operation that the mount sends to the client.
type Request struct {
	Operation    Operation
	At, To       FileRef
	Name         string // in the directory At
	Names        []string
	NewName      string // in the directory To
	Offset, Size uint64
	Flags        Flags
	Mask         AttrMask
	Mode         uint64
	Mtime, Atime int64 // in Unix nanoseconds, or TimeNow
	Text         string
	Data         []byte
}

// IsReadOnly reports whether executing the request changes no file.
func (r *Request) IsReadOnly() bool {
	switch r.Operation {
	case OpStat, OpList, OpRead, OpReadFiles, OpReadlink, OpStatFS, OpNoop:
		return true
	}
	return r.Operation == OpOpen && r.Flags&FlagTruncate == 0
}

// FileType is the type of a file. In [Attributes], 0 means that there is no file.
type FileType uint64

// The file types. Devices, FIFOs and sockets are not shared.
const (
	TypeRegular FileType = iota + 1
	TypeDir
	TypeSymlink
)

// Attributes are a file's metadata, as in stat(2). Times are in Unix nanoseconds.
type Attributes struct {
	ID           FileID
	Type         FileType
	Mode, Links  uint64
	Size, Blocks uint64 // bytes, and 512-byte blocks
	Mtime, Ctime int64
	Atime        int64
}

// Entry is a directory entry.
type Entry struct {
	Name       string
	Attributes Attributes
	Data       []byte // OpReadFiles: the file's whole content
}

// Listing is the complete content of a directory.
type Listing struct {
	Dir     Attributes
	Entries []Entry
	Watch   Watch
}

// Watch is how the client learns of changes in a directory.
type Watch uint64

// The client sends notifications for a directory unless it is NotWatched.
const (
	NotWatched Watch = iota
	Notified         // the operating system reports each change
	Polled           // the client scans the directory periodically, see Notification.ScanMillis
)

// Interval brackets an observation or operation on the client's logical clock: it happened at some
// point between Start and End. An observation with a later interval is newer. The order of
// overlapping intervals is unknown.
type Interval struct{ Start, End uint64 }

// Reply is the response to a [Request].
type Reply struct {
	Error          Error
	Interval       Interval
	Attributes     Attributes
	Handle         uint64    // of the opened file; for OpHello, of the session
	Listings       []Listing // OpList, OpMkdir: the directory, then prefetched subdirectories; OpReadFiles: the files that fit
	Data           []byte
	Text           string
	Blocks         uint64 // OpStatFS: in units of BlockSize
	BlocksFree     uint64
	Files          uint64
	FilesFree      uint64
	NameMax        uint64
	ReadOnly       uint64     // OpHello: 1 if the share is read-only
	DeferredErrors uint64     // OpWrite: 1 if the filesystem may report a write error only at flush, sync or close
	Parent         Attributes // the directory whose entries the request changed; saves the stat that usually follows
	SandboxOnly    []string   // OpHello: what the mount stores itself: a name at any depth, or a path that starts with "/"
	StallMillis    uint64     // OpHello: how long calls wait for the next connection
	CanSetAttr     uint64     // OpCreate: 1 if the filesystem permits changing the file's mode and times
}

// Notification reports changes in watched directories.
type Notification struct {
	Interval Interval
	Events   []Event
	Overflow uint64    // 1 if events were lost: any file may have changed
	Listings []Listing // of polled directories whose entries have changed
	// ScanMillis, if not 0, means that all polled directories were scanned, and their changes sent,
	// within the last so many milliseconds.
	ScanMillis uint64
}

// Event reports the current state of a directory entry. Zero Attributes mean that the entry was
// removed. An empty Name refers to the directory itself, which with zero Attributes is no longer
// watched.
type Event struct {
	Dir        FileID
	Name       string
	Attributes Attributes
}

// message is a struct with numbered fields. fields returns pointers to them, starting with number
// 1. Never reuse a number or change a field's type.
type message interface{ fields() []any }

func (i *FileID) fields() []any   { return []any{&i.Device, &i.Inode, &i.Btime} }
func (p *FileRef) fields() []any  { return []any{&p.Handle, &p.Path, &p.ID} }
func (e *Entry) fields() []any    { return []any{&e.Name, &e.Attributes, &e.Data} }
func (l *Listing) fields() []any  { return []any{&l.Dir, &l.Entries, (*uint64)(&l.Watch)} }
func (i *Interval) fields() []any { return []any{&i.Start, &i.End} }
func (n *Notification) fields() []any {
	return []any{&n.Interval, &n.Events, &n.Overflow, &n.Listings, &n.ScanMillis}
}
func (n *Event) fields() []any { return []any{&n.Dir, &n.Name, &n.Attributes} }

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
		&r.SandboxOnly, &r.StallMillis, &r.CanSetAttr,
	}
}

// Encode appends the encoded request to b.
func (r *Request) Encode(b []byte) []byte { return encode(b, r) }

// Encode appends the encoded reply to b.
func (r *Reply) Encode(b []byte) []byte { return encode(b, r) }

// Encode appends the encoded notification to b.
func (n *Notification) Encode(b []byte) []byte { return encode(b, n) }

// Decode parses b into n.
func (n *Notification) Decode(b []byte) error { return decode(b, n) }

// Decode parses b into r. r.Data aliases b.
func (r *Request) Decode(b []byte) error { return decode(b, r) }

// Decode parses b into r. r.Data aliases b.
func (r *Reply) Decode(b []byte) error { return decode(b, r) }

func encode(b []byte, m message) []byte {
	for i, f := range m.fields() {
		number := uint64(i + 1)
		switch f := f.(type) {
		case *uint64:
			b = encodeNumber(b, number, *f)
		case *int64:
			b = encodeNumber(b, number, zigzag(*f))
		case *string:
			b = encodeBytes(b, number, *f)
		case *[]byte:
			b = encodeBytes(b, number, *f)
		case *[]string:
			for _, text := range *f {
				b = appendBytesField(b, number, text)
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

// encodeList appends one field for each element, even for an element that encodes to no bytes.
func encodeList[T any, M interface {
	*T
	message
}](b []byte, number uint64, list []T) []byte {
	for i := range list {
		inner := encode(nil, M(&list[i]))
		b = appendBytesField(b, number, inner)
	}
	return b
}

func encodeNumber(b []byte, number, value uint64) []byte {
	if value == 0 {
		return b
	}
	b = binary.AppendUvarint(b, number<<1)
	return binary.AppendUvarint(b, value)
}

func encodeBytes[T string | []byte](b []byte, number uint64, value T) []byte {
	if len(value) == 0 {
		return b
	}
	return appendBytesField(b, number, value)
}

// tagBytes is the bit of a tag that marks a field of bytes.
const tagBytes = 1

// appendBytesField appends a length-prefixed field to b, even if the value is empty.
func appendBytesField[T string | []byte](b []byte, number uint64, value T) []byte {
	b = binary.AppendUvarint(b, number<<1|tagBytes)
	b = binary.AppendUvarint(b, uint64(len(value)))
	return append(b, value...)
}

// zigzag maps 0, -1, 1, -2, … to 0, 1, 2, 3, …, so that a small negative number has a short uvarint.
func zigzag(n int64) uint64 { return uint64(n)<<1 ^ uint64(n>>63) }

func unzigzag(n uint64) int64 { return int64(n>>1) ^ -int64(n&1) }

var errTruncated = errors.New("message is truncated")

func decode(b []byte, m message) error {
	fields := m.fields()
	for len(b) > 0 {
		tag, n := binary.Uvarint(b)
		if n <= 0 {
			return errTruncated
		}
		value, k := binary.Uvarint(b[n:])
		if k <= 0 {
			return errTruncated
		}
		b = b[n+k:]
		var bytes []byte
		isBytes := tag&tagBytes != 0
		if isBytes {
			if value > uint64(len(b)) {
				return errTruncated
			}
			bytes, b = b[:value:value], b[value:]
		}
		number := tag >> 1
		if number == 0 || number > uint64(len(fields)) {
			continue // added by a later release
		}
		if err := decodeField(fields[number-1], isBytes, value, bytes); err != nil {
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
		*f = unzigzag(value)
	default:
		if !isBytes {
			return fmt.Errorf("got a number for a field of type %T", field)
		}
		return decodeBytes(field, bytes)
	}
	if isBytes {
		return fmt.Errorf("got bytes for a field of type %T", field)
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
