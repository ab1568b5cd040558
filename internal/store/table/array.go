// Package table provides arrays and maps that grow with a tenant's data, such as an entry for each chunk or inode.
//
// The node agent works for all Pods at once, within one memory limit. So a large table is not on the heap, but in a
// mapped file without a name, whose pages the kernel can write to the disk and drop.
//
// A table needs no closing. Its file is unmapped when the garbage collector finds it unreachable, so no goroutine can
// use it afterwards. The collector keeps up, because filling a table makes about as much garbage on the heap.
package table

import (
	"errors"
	"log/slog"
	"os"
	"runtime"
	"unsafe"
)

// maxHeapBytes is the size up to which an array is on the heap in any case, so that a small save creates no file.
const maxHeapBytes = 1 << 20

// Space says where large tables are. With the zero value, all are on the heap.
type Space struct {
	// Dir is a directory on a local disk. A table for which that has no room is on the heap.
	Dir string
	Log *slog.Logger // may be nil
}

// TempFile returns a file of zeros on that disk, for a cache that its user can do without. It has no name, so closing it
// deletes it. The error is errors.ErrUnsupported if there is no directory.
func (s Space) TempFile(size int64) (*os.File, error) {
	if s.Dir == "" {
		return nil, errors.ErrUnsupported
	}
	const roomForTables = 1 << 30
	return newFile(s.Dir, size, roomForTables)
}

// Array has a fixed number of items. T must contain no pointer, because the garbage collector does not look into a file.
// As with a slice, goroutines may read it at once, and write different items.
type Array[T any] struct {
	// items is valid only while the Array is reachable, so it must never leave a method.
	items    []T
	isMapped bool
}

// NewArray returns an array of zero values.
func NewArray[T any](s Space, length int) *Array[T] {
	var item T
	size := length * int(unsafe.Sizeof(item))
	if size <= maxHeapBytes || s.Dir == "" {
		return &Array[T]{items: make([]T, length)}
	}
	mapped, err := mapNewFile(s.Dir, size)
	if err != nil {
		if s.Log != nil {
			s.Log.Warn("a large table has no file on the node, and takes memory instead", "bytes", size, "error", err)
		}
		return &Array[T]{items: make([]T, length)}
	}
	first := (*T)(unsafe.Pointer(&mapped[0]))
	a := &Array[T]{items: unsafe.Slice(first, length), isMapped: true}
	runtime.AddCleanup(a, unmap, mapped)
	return a
}

// Len returns the number of items.
func (a *Array[T]) Len() int { return len(a.items) }

// Get returns an item.
func (a *Array[T]) Get(i int) T {
	item := a.items[i]
	runtime.KeepAlive(a)
	return item
}

// Set replaces an item.
func (a *Array[T]) Set(i int, item T) {
	a.items[i] = item
	runtime.KeepAlive(a)
}

// Fill lets read write length items, starting at first. After an error, the array must be discarded, and read may go on
// using its buffer, as an abandoned system call does. That buffer is therefore never a part of a mapped file.
func (a *Array[T]) Fill(first, length int, read func(buffer []T) error) error {
	if !a.isMapped {
		return read(a.items[first : first+length])
	}
	buffer := make([]T, length)
	if err := read(buffer); err != nil {
		return err
	}
	a.Use(func(items []T) { copy(items[first:], buffer) })
	return nil
}

// Use calls use with all items. It must not keep the slice.
func (a *Array[T]) Use(use func(items []T)) {
	use(a.items)
	runtime.KeepAlive(a)
}
