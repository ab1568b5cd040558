package overlay

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// hole is a range of a file that has never been written. SEEK_HOLE finds it also if it has been allocated.
type hole struct{ start, end int64 }

func holesOf(f *os.File, size int64) (holes []hole, err error) {
	for h := (hole{}); ; holes = append(holes, h) {
		if h.start, err = f.Seek(h.end, unix.SEEK_HOLE); err != nil || h.start == size {
			return holes, nil
		}
		if h.end, err = f.Seek(h.start, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			h.end = size
		} else if err != nil {
			return nil, err
		}
	}
}

// punch ignores errors, after which the file only takes more space.
func punch(f *os.File, holes []hole) {
	for _, h := range holes {
		_ = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, h.start, h.end-h.start)
	}
}

// freeUnwritten frees what an image has allocated but never written. The inode tables alone are a sixteenth of it.
func freeUnwritten(image string) {
	if f, err := os.OpenFile(image, os.O_RDWR, 0); err == nil {
		holes, _ := holesOf(f, sizeOf(image)) // or it takes more space
		punch(f, holes)
		f.Close()
	}
}

// allocated returns what a file takes on its disk.
func allocated(info fs.FileInfo) int64 { return info.Sys().(*syscall.Stat_t).Blocks * 512 }
