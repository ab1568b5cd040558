package delivery

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Limits of mounted Secrets. The kernel charges a tmpfs page to the process that writes it, so they keep
// the agent within its memory limit.
const (
	// maxKeys limits the files of one Secret, each of which takes at least a page.
	maxKeys = 256
	// secretSize and secretInodes hold two versions of the largest Secret, and old versions that are
	// still open.
	secretSize, secretInodes = "8m", "4096"
	// maxSecretBytes limits all Secrets of the node together, and maxPodSecretBytes those of one Pod.
	maxSecretBytes, maxPodSecretBytes = 128 << 20, 16 << 20
)

// Memory is the mounter for Secrets. Each gets its own read-only tmpfs with one file per key.
//
// Probe keeps the files up to date, so a new agent has nothing to adopt.
type Memory struct {
	Defaults
	Table   mnt.Table
	Secrets secret.Getter // nil if the agent may not read Secrets

	mu   sync.Mutex       // guards the fields below
	used map[string]int64 // bytes by Attachment.Key
	// revoked has, by Pod, the bytes of Secrets that were in use when they were unmounted. They count until the Pod
	// ends, because a process can hide an open file, and with it keep the whole tmpfs.
	revoked map[string]int64
}

var _ Retainer = (*Memory)(nil)

// Load implements Retainer.
func (*Memory) Load() ([]plan.Ref, error) { return nil, nil }

// Retain implements Retainer.
func (d *Memory) Retain(_ context.Context, podUID string, used Used) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if used.PodEnded {
		delete(d.revoked, podUID)
	}
	return nil
}

// Traits implements Mounter.
func (*Memory) Traits() Traits {
	return Traits{WaitingFor: "the Secret is being read", MapsIDs: true, HasKeys: true}
}

// Status implements Mounter. Probe refills a dead mount, so that programs that watch the directory see the new files.
func (*Memory) Status(Attachment) Status { return Status{Recovery: RecoverInPlace} }

// Mount implements Mounter.
func (d *Memory) Mount(_ context.Context, g Grant) (Mount, error) {
	key := mountKey(g.Pod.UID, g.Target())
	fs := mnt.Filesystem{
		Type: "tmpfs", Source: "secret",
		Options: []mnt.Option{
			{Key: "size", Value: secretSize},
			{Key: "nr_inodes", Value: secretInodes},
			{Key: "mode", Value: "0755"},
			{Key: "uid", Value: strconv.Itoa(g.IDs.UID)},
			{Key: "gid", Value: strconv.Itoa(g.IDs.GID)},
			{Key: "noswap"},
		},
		Populate: func(root *beneath.Dir) error { return d.write(key, g.Identity(), root, g.Credential.Data) },
	}
	detached, err := d.Table.Mount(fs, g.Flags())
	rejected, isKernelError := errors.AsType[*mnt.KernelError](err)
	if isKernelError && rejected.Step == "noswap" { // this last option needs Linux 6.4
		fs.Options = fs.Options[:len(fs.Options)-1]
		detached, err = d.Table.Mount(fs, g.Flags())
	}
	if err != nil {
		d.forget(key)
		return Mount{}, err
	}
	done := func(attached bool) {
		if !attached {
			d.forget(key)
		}
	}
	return Mount{Detached: detached, Done: done}, nil
}

// Probe implements Mounter. It reads the Secret and updates the files. If the Secret is now refused, for example
// because it was deleted, or if the new version cannot be written, Probe removes them and the mount is dead: the old
// values may be keys that their owner has withdrawn. While the API server is unreachable, they stay.
func (d *Memory) Probe(ctx context.Context, a Attachment, inRoot RootFunc) error {
	if d.Secrets == nil {
		return nil // the next reconcile revokes the mount
	}
	data, readErr := d.Secrets.Read(ctx, a.Secret)
	_, refused := errors.AsType[*secret.RefusedError](readErr)
	unreachable := readErr != nil && !refused
	return inRoot(func(root *beneath.Dir) error {
		if unreachable && hasKeys(root) {
			return nil
		}
		writable, err := d.Table.CloneWritable(root)
		if err != nil {
			return err
		}
		defer writable.Close()
		dir, err := writable.Root()
		if err != nil {
			return err
		}
		defer dir.Close()
		err = readErr
		if err == nil {
			err = d.write(a.Key(), a.Identity, dir, data)
		}
		if err != nil {
			err = errors.Join(err, removeKeys(dir))
			d.recordUsage(a.Key(), dir)
		}
		return err
	})
}

// Release implements Mounter.
func (d *Memory) Release(a Attachment, inUse bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if inUse && d.used[a.Key()] > 0 {
		d.revoked[a.Pod.UID] += d.used[a.Key()]
	}
	delete(d.used, a.Key())
	return nil
}

// write makes the files in dir equal to data, within the limits.
func (d *Memory) write(key string, id plan.Identity, dir *beneath.Dir, data secret.Data) error {
	if n := len(data.Keys()); n > maxKeys {
		return &secret.RefusedError{Reason: fmt.Sprintf("the Secret has %d keys, and at most %d can be mounted: split it", n, maxKeys)}
	}
	// The old and the new version exist together for a moment.
	reserve := func() error { return d.reserve(key, usedBytes(dir)+pageBytes(data)) }
	defer d.recordUsage(key, dir)
	return writeKeys(dir, data, id, reserve)
}

func (d *Memory) recordUsage(key string, dir *beneath.Dir) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.setUsed(key, usedBytes(dir))
}

// reserve records that a mount is about to use size bytes, unless a limit forbids it.
func (d *Memory) reserve(key string, size int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	pod, _, _ := strings.Cut(key, "/")
	growth := size - d.used[key]
	nodeTotal := growth
	podTotal := growth + d.revoked[pod]
	for other, n := range d.used {
		nodeTotal += n
		if strings.HasPrefix(other, pod+"/") {
			podTotal += n
		}
	}
	if podTotal > maxPodSecretBytes {
		return fmt.Errorf("the Pod's Secrets would exceed %d MiB, with those that were in use when they were revoked", maxPodSecretBytes>>20)
	}
	if nodeTotal > maxSecretBytes {
		return fmt.Errorf("the Secrets that are mounted on this node would exceed %d MiB", maxSecretBytes>>20)
	}
	d.setUsed(key, size)
	return nil
}

// setUsed records how many bytes a mount uses. It requires d.mu.
func (d *Memory) setUsed(key string, size int64) {
	if d.used == nil {
		d.used, d.revoked = map[string]int64{}, map[string]int64{}
	}
	d.used[key] = size
}

func (d *Memory) forget(key string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.used, key)
}

// usedBytes returns the size of all files in dir's tmpfs, including deleted ones that are still open.
func usedBytes(dir *beneath.Dir) int64 {
	var fs unix.Statfs_t
	_ = unix.Fstatfs(dir.Fd(), &fs) // cannot fail on a tmpfs
	return int64(fs.Blocks-fs.Bfree) * fs.Bsize
}

// pageBytes returns an upper limit for the memory that data takes as files.
func pageBytes(data secret.Data) (size int64) {
	for _, key := range data.Keys() {
		value, _ := data.Value(key)
		size += int64(len(value) + os.Getpagesize())
	}
	return size
}
