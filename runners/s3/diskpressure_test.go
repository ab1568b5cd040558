package main

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

// On a disk of smallDiskSize, kubelet evicts below 48 MiB. Caches leave cacheFloor, and writes writesFloor.
const smallDiskSize, cacheFloor, writesFloor = 320 << 20, 128 << 20, 88 << 20

// smallDisk is the directory of a filesystem that mounts share with the node's Pods.
type smallDisk string

func newSmallDisk(t *testing.T) smallDisk {
	t.Helper()
	dir := cacheDir(t)
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d,mode=0777", smallDiskSize)))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return smallDisk(dir)
}

func (d smallDisk) free(t *testing.T) int64 {
	t.Helper()
	var disk unix.Statfs_t
	must(t, unix.Statfs(string(d), &disk))
	return int64(disk.Bavail) * disk.Bsize
}

// take acts as a Pod that writes to the disk.
func (d smallDisk) take(t *testing.T, bytes int64) {
	t.Helper()
	file, err := os.CreateTemp(string(d), "pod")
	must(t, err)
	must(t, errors.Join(unix.Fallocate(int(file.Fd()), 0, 0, bytes), file.Close()))
}

func (d smallDisk) mount(t *testing.T, s *server, args ...string) *mount {
	t.Helper()
	dir, err := os.MkdirTemp(string(d), "cache")
	must(t, errors.Join(err, os.Chown(dir, runnerUID, runnerUID)))
	m := prepare(t, s, startEndpoint(t, s.Credentials), append(args, "--cache-dir", dir, "--eviction-threshold", "15")...)
	m.command.Env = append(m.command.Env, smallPartsVariable+"=1")
	m.begin()
	await.NoError(t, "the mount serves", m.statfs)
	return m
}

func TestBlockCachesLeaveAMarginAndGiveTheirSpaceBack(t *testing.T) {
	s, f := startFakeS3(t)
	content, disk := pattern(24<<20), newSmallDisk(t)
	f.put("large", content, "")
	const room = 16 << 20
	disk.take(t, smallDiskSize-cacheFloor-room)
	for range 2 {
		must(t, disk.mount(t, s, "--cache-size", fmt.Sprint(2*room)).readUncached("large", content))
	}
	free := disk.free(t)
	if free < cacheFloor || free > cacheFloor+room*3/4 {
		t.Fatalf("the caches leave %d MiB", free>>20)
	}
	const taken = 2 * room
	disk.take(t, taken)
	await.NoError(t, "idle mounts release their space", func() error {
		if kept := cacheFloor + room - taken - disk.free(t); kept > 0 {
			return fmt.Errorf("they keep %d KiB", kept>>10)
		}
		return nil
	})
}

func TestWritesStreamOnATightDiskAndFailBeforeKubeletEvicts(t *testing.T) {
	s, f := startFakeS3(t)
	content, disk := pattern(24<<20), newSmallDisk(t)
	disk.take(t, smallDiskSize-writesFloor-8<<20)
	m := disk.mount(t, s)
	file, err := os.Create(m.path("large"))
	must(t, err)
	_, err = file.Write(content)
	must(t, err)
	if free := disk.free(t); free < writesFloor {
		t.Errorf("the write buffer leaves %d MiB", free>>20)
	}
	must(t, file.Close())
	f.want(t, "large", content)

	disk.take(t, 12<<20)
	const size = 256 << 10 // too small to be streamed
	for i := 0; i < len(content)/size && err == nil; i++ {
		if file, err = os.Create(m.path(fmt.Sprint(i))); err == nil {
			defer file.Close()
			_, err = file.Write(content[:size])
		}
	}
	if free := disk.free(t); !errors.Is(err, syscall.ENOSPC) || free < writesFloor-diskSlack {
		t.Errorf("open files below the floor: got %v, and %d MiB are free", err, free>>20)
	}
	must(t, m.readUncached("large", content))
}

// kubelet's image garbage collection lets a healthy node's disk fill beyond the floor.
func TestFilesAreSavedAfterANeighbourHasFilledTheDiskBeyondTheFloor(t *testing.T) {
	s, f := startFakeS3(t)
	content, disk := pattern(24<<20), newSmallDisk(t)
	m := disk.mount(t, s)
	file, err := os.Create(m.path("open"))
	must(t, err)
	_, err = file.Write(content[:1<<20])
	must(t, err)
	disk.take(t, smallDiskSize-writesFloor+diskSlack+4<<20)
	_, err = file.Write(content[1<<20:])
	must(t, errors.Join(err, file.Close()))
	f.want(t, "open", content)
	must(t, os.WriteFile(m.path("new"), content[:1], 0o644))
	f.want(t, "new", content[:1])
}

// A hole is reserved, but other mounts see its space as free.
func TestMountsThatFillHolesAtOnceStayAboveKubeletsThreshold(t *testing.T) {
	s, _ := startFakeS3(t)
	const room = 30 << 20
	content, disk := pattern(room-2<<20), newSmallDisk(t)
	disk.take(t, smallDiskSize-writesFloor-room)
	var files []*os.File
	for i := range 3 {
		file, err := os.Create(disk.mount(t, s).path(fmt.Sprint(i)))
		must(t, err)
		defer file.Close()
		_, err = file.WriteAt([]byte{1}, int64(len(content)))
		must(t, err)
		files = append(files, file)
	}
	for _, file := range files {
		if _, err := file.Write(content); err != nil && !errors.Is(err, syscall.ENOSPC) {
			t.Error(err)
		}
		if free := disk.free(t); free < writesFloor-diskSlack {
			t.Errorf("%d MiB are free", free>>20)
		}
	}
}

func TestTheReadsOfOtherMountsLeaveRoomForWritesOfTheCacheSize(t *testing.T) {
	s, f := startFakeS3(t)
	const cacheSize = 64 << 20
	content, disk := pattern(24<<20), newSmallDisk(t)
	f.put("dataset", content, "")
	disk.take(t, smallDiskSize-writesFloor-cacheSize-8<<20)
	before := disk.free(t)
	for range 2 {
		reader := disk.mount(t, s, "--cache-size", fmt.Sprint(cacheSize), "--read-only")
		must(t, reader.readUncached("dataset", content))
		must(t, reader.command.Process.Signal(syscall.SIGSTOP)) // the writer must not depend on a timely eviction
	}
	if disk.free(t) > before-4<<20 {
		t.Error("the readers do not use the room that there is")
	}
	writer := disk.mount(t, s, "--cache-size", fmt.Sprint(cacheSize))
	const size = 768 << 10 // too small to be streamed
	for i := range cacheSize/size - 1 {
		file, err := os.Create(writer.path(fmt.Sprint(i)))
		must(t, err)
		defer func() { must(t, file.Close()) }()
		_, err = file.Write(content[:size])
		must(t, err)
	}
}

func TestDuCountsTheCacheAndTheNextDaemonRemovesIt(t *testing.T) {
	const size = 4 << 20
	content, dir := pattern(size), cacheDir(t)
	wantUse := func(what string, want int64) {
		t.Helper()
		await.NoError(t, what, func() error {
			if got, _ := diskUse(t, dir); got>>20 != want>>20 {
				return fmt.Errorf("du counts %d bytes, want %d", got, want)
			}
			return nil
		})
	}
	_, m, _ := mountCounted(t, map[string][]byte{"read": content}, "--cache-dir", dir)
	must(t, errors.Join(m.readUncached("read", content), os.WriteFile(m.path("closed"), content, 0o644)))
	wantUse("a file was read", size)
	file, err := os.Create(m.path("open"))
	must(t, err)
	defer file.Close()
	_, err = file.Write(content)
	must(t, err)
	wantUse("another is being written", 2*size)
	must(t, m.command.Process.Kill())
	m.wait(testTimeout)
	_, m, _ = mountCounted(t, map[string][]byte{"read": content}, "--cache-dir", dir)
	wantUse("the daemon was replaced", 0)
	must(t, errors.Join(m.readUncached("read", content), m.command.Process.Signal(syscall.SIGTERM)))
	m.wait(testTimeout)
	wantUse("it has exited", 0)
}
