package fscheck

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	printed    = 60    // operations of one file that a failure prints
	remembered = 50000 // of all files; the older half is forgotten then
	// rememberedLarge replaces it for Options.LargeFiles: each entry keeps its file's content in memory.
	rememberedLarge = 3000
)

// entry is one operation, or an event that concerns all files.
type entry struct {
	number  uint32 // from 1
	at      time.Duration
	process int
	call    call
	event   string
	result  string
	names   []*name
	files   []*file
}

func (e *entry) String() string {
	if e.event != "" {
		return fmt.Sprintf("%9.3fs ---- %s ----", e.at.Seconds(), e.event)
	}
	return fmt.Sprintf("%9.3fs #%d process %d: %s: %s", e.at.Seconds(), e.number, e.process, e.call, e.result)
}

// history is what was done to all files, and which contents they had.
type history struct {
	mu       sync.Mutex
	start    time.Time
	last     uint32
	entries  []*entry
	limit    int               // of entries
	contents map[uint64]string // where a whole content was, by its sum
}

func newHistory() *history {
	return &history{start: time.Now(), limit: remembered, contents: map[uint64]string{}}
}

func (s *history) add(e *entry) *entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.entries) == s.limit {
		s.entries = slices.Clone(s.entries[s.limit/2:])
	}
	s.last++
	e.number, e.at = s.last, time.Since(s.start)
	s.entries = append(s.entries, e)
	return e
}

func (s *history) operations() uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last
}

func (s *history) event(text string) {
	s.add(&entry{event: text})
}

func (s *history) ended(e *entry, result string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e.result = result
}

// concerns adds a file that an operation has made.
func (s *history) concerns(e *entry, f *file) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e.files = append(e.files, f)
}

// of returns the last operations on some names or a file, without those that failed and would have
// changed nothing.
func (s *history) of(names []*name, f *file) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var lines []string
	idle := []string{"read", "look", "stat", "readdir", "open", "fsync"}
	for _, e := range slices.Backward(s.entries) {
		if e.result == syscall.ENOTCONN.Error() && slices.Contains(idle, e.call.Do) && e.call.Flags&(os.O_CREATE|os.O_TRUNC) == 0 {
			continue
		}
		hasName := slices.ContainsFunc(names, func(n *name) bool { return n != nil && slices.Contains(e.names, n) })
		if e.event != "" || hasName || f != nil && slices.Contains(e.files, f) {
			lines = append(lines, e.String())
		}
		if len(lines) == printed {
			break
		}
	}
	slices.Reverse(lines)
	return strings.Join(lines, "\n")
}

// cell is the size in bytes of one stamp, which identifies the write that produced it.
const cell = 8

// stamped returns what an operation writes at an offset: each cell has the operation's
// number and its own place in the file.
func stamped(operation uint32, offset int64, length int) []byte {
	first := offset / cell
	skip := int(offset % cell)
	data := make([]byte, 0, skip+length+cell)
	for len(data) < skip+length {
		data = binary.BigEndian.AppendUint32(data, operation)
		data = binary.BigEndian.AppendUint32(data, uint32(first)+uint32(len(data)/cell))
	}
	return data[skip : skip+length]
}

// keep remembers a content, to be recognised where it does not belong.
func (s *history) keep(data []byte, where string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.contents) > remembered {
		clear(s.contents)
	}
	s.contents[sum(data)] = fmt.Sprintf("%s at %.3fs", where, time.Since(s.start).Seconds())
}

func sum(data []byte) uint64 {
	return uint64(len(data))<<32 | uint64(crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli)))
}

// common returns how many bytes are the same at the start.
func common(a, b []byte) int {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// difference describes how a content differs from the correct one. Both start at offset in the file.
func (s *history) difference(right, got []byte, offset int64) string {
	at := common(right, got)
	text := fmt.Sprintf("%d bytes instead of %d, from offset %d on", len(got), len(right), offset+int64(at))
	text += "\n\texpected: " + s.describe(right, at, offset) + "\n\tgot:      " + s.describe(got, at, offset)
	s.mu.Lock()
	defer s.mu.Unlock()
	if where, ok := s.contents[sum(got)]; ok && len(got) > 0 {
		text += "\n\tthis is the whole content of " + where
	}
	return text
}

// describe names the write that produced the bytes at an index.
func (s *history) describe(data []byte, at int, offset int64) string {
	if at >= len(data) {
		return "the end"
	}
	text := fmt.Sprintf("% x", data[at:min(at+cell, len(data))])
	// The cell around it is tried first. Bytes that landed elsewhere than they were meant
	// to can begin anywhere.
	start := at - int((offset+int64(at))%cell)
	for i := max(0, start); i < start+2*cell && i+cell <= len(data); i++ {
		operation, place := binary.BigEndian.Uint32(data[i:]), int64(binary.BigEndian.Uint32(data[i+4:]))*cell
		if q, ok := s.writer(operation, place); ok {
			return fmt.Sprintf("%s (written for offset %d by #%d: %s)", text, place+int64(at-i), operation, q)
		}
	}
	if len(bytes.Trim(data[at:min(at+cell, len(data))], "\x00")) == 0 {
		text += " (zeros)"
	}
	return text
}

// writer returns the operation of a number if it wrote at a place.
func (s *history) writer(operation uint32, place int64) (call, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, ok := slices.BinarySearchFunc(s.entries, operation, func(e *entry, n uint32) int { return cmp.Compare(e.number, n) })
	if !ok {
		return call{}, false
	}
	q := s.entries[i].call
	return q, q.writes() && place+cell > q.Offset && place < q.Offset+int64(q.Length)
}
