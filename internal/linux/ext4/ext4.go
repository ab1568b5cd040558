// Package ext4 reads the inode tables of an ext4 filesystem in bulk, which is some forty times as fast as a walk. The
// layout is that of the kernel's Documentation/filesystems/ext4.
package ext4

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/bits"
)

// Only the sizes that package overlay formats with are supported.
const (
	blockSize      = 4096
	inodeSize      = 256
	descriptorSize = 64

	groupsPerBlock = blockSize / descriptorSize
	// wordInodes is how many inodes one word of a bitmap describes, and runWords how many words one read covers at most.
	wordInodes, runWords = 64, 16
)

// ErrLayout means that a device has no filesystem with the supported sizes.
var ErrLayout = errors.New("the filesystem has an unknown layout")

// VisitInode receives the number of an inode, and its ctime in nanoseconds.
type VisitInode func(number uint64, ctime int64)

// ScanInodes visits the inodes that are in use, in ascending order.
//
// If the filesystem is mounted, device must be its block device, opened without O_DIRECT. The kernel copies each change of
// an inode to that device's page cache before the call returns, and writes it to the disk much later. An inode that changes
// during the scan is reported in its old state, its new one, or a mixture.
//
// ScanInodes verifies no checksum, so a caller may trust only a ctime that stat(2) has returned too.
func ScanInodes(ctx context.Context, device io.ReaderAt, visit VisitInode) error {
	s := scanner{device: device, visit: visit, table: make([]byte, runWords*wordInodes*inodeSize)}
	groups, err := s.readSuperblock()
	if err != nil {
		return err
	}
	descriptors := make([]byte, blockSize)
	for group := range groups {
		if group%groupsPerBlock == 0 {
			if err := s.read(descriptors, s.descriptorBlock(group)*blockSize); err != nil {
				return err
			}
		}
		if err := s.scanGroup(group, descriptors[group%groupsPerBlock*descriptorSize:]); err != nil {
			return err
		}
		if err := context.Cause(ctx); err != nil {
			return err
		}
	}
	return nil
}

type scanner struct {
	device io.ReaderAt
	visit  VisitInode

	blocksPerGroup, inodesPerGroup uint64
	// firstMetaGroup is the first block of descriptors that lies among its own groups.
	firstMetaGroup uint64

	bitmap [blockSize]byte
	table  []byte
}

func (s *scanner) read(p []byte, offset uint64) error {
	if _, err := s.device.ReadAt(p, int64(offset)); err != nil {
		return fmt.Errorf("reading the filesystem's metadata: %w", err)
	}
	return nil
}

func u16(b []byte, at int) uint64 { return uint64(binary.LittleEndian.Uint16(b[at:])) }
func u32(b []byte, at int) uint64 { return uint64(binary.LittleEndian.Uint32(b[at:])) }

func (s *scanner) readSuperblock() (groups uint64, _ error) {
	const (
		offset                                     = 1024
		inodes, logBlockSize, blocksPer, inodesPer = 0x0, 0x18, 0x20, 0x28
		magic, sizeOfInode, incompatible           = 0x38, 0x58, 0x60
		sizeOfDescriptor, firstMetaGroup           = 0xfe, 0x104
		ext4Magic, metaGroups                      = 0xef53, 0x10
	)
	super := make([]byte, offset)
	if err := s.read(super, offset); err != nil {
		return 0, err
	}
	s.blocksPerGroup = u32(super, blocksPer)
	s.inodesPerGroup = u32(super, inodesPer)
	found := [...]uint64{u16(super, magic), 1024 << u32(super, logBlockSize), u16(super, sizeOfInode), u16(super, sizeOfDescriptor)}
	if found != [...]uint64{ext4Magic, blockSize, inodeSize, descriptorSize} || s.inodesPerGroup == 0 || s.inodesPerGroup > 8*blockSize {
		return 0, ErrLayout
	}
	groups = u32(super, inodes) / s.inodesPerGroup
	s.firstMetaGroup = groups
	if u32(super, incompatible)&metaGroups != 0 {
		s.firstMetaGroup = u32(super, firstMetaGroup)
	}
	return groups, nil
}

// descriptorBlock takes the first group of a block of descriptors. No such group but 0 has a backup of the superblock,
// because those are the powers of 3, 5 and 7.
func (s *scanner) descriptorBlock(group uint64) uint64 {
	if index := group / groupsPerBlock; index == 0 || index < s.firstMetaGroup {
		return 1 + index
	}
	return group * s.blocksPerGroup
}

// scanGroup goes by the bitmap, because the inode tables are never zeroed.
func (s *scanner) scanGroup(group uint64, descriptor []byte) error {
	const (
		bitmapLow, tableLow, flags, bitmapHigh, tableHigh = 0x4, 0x8, 0x12, 0x24, 0x28
		inodesUninitialized                               = 0x1
	)
	if u16(descriptor, flags)&inodesUninitialized != 0 {
		return nil
	}
	if err := s.read(s.bitmap[:], (u32(descriptor, bitmapLow)|u32(descriptor, bitmapHigh)<<32)*blockSize); err != nil {
		return err
	}
	table := (u32(descriptor, tableLow) | u32(descriptor, tableHigh)<<32) * blockSize
	for first := uint64(0); first < s.inodesPerGroup; first += wordInodes {
		end := first
		for end < s.inodesPerGroup && end-first < runWords*wordInodes && s.word(end) != 0 {
			end += wordInodes
		}
		if end == first {
			continue
		}
		run := s.table[:(min(end, s.inodesPerGroup)-first)*inodeSize]
		if err := s.read(run, table+first*inodeSize); err != nil {
			return err
		}
		s.visitRun(group, first, run)
		first = end - wordInodes
	}
	return nil
}

// word returns the bits of the inodes from first on, without the padding after the group's last one.
func (s *scanner) word(first uint64) uint64 {
	word := binary.LittleEndian.Uint64(s.bitmap[first/8:])
	return word & (1<<min(s.inodesPerGroup-first, wordInodes) - 1)
}

// visitRun visits the inodes in a part of a group's table, which starts with the index first.
func (s *scanner) visitRun(group, first uint64, run []byte) {
	const ctimeSeconds, ctimeExtra, epochBits = 0xc, 0x84, 2
	for start := uint64(0); start*inodeSize < uint64(len(run)); start += wordInodes {
		for word := s.word(first + start); word != 0; word &= word - 1 {
			index := start + uint64(bits.TrailingZeros64(word))
			inode := run[index*inodeSize:]
			extra := int64(u32(inode, ctimeExtra))
			seconds := int64(int32(u32(inode, ctimeSeconds))) + extra&(1<<epochBits-1)<<32
			s.visit(group*s.inodesPerGroup+first+index+1, seconds*1e9+extra>>epochBits)
		}
	}
}
