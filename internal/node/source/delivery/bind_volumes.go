package delivery

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// ErrVolumeMissing means that the shared volume is not mounted at its configured path. Nothing is
// created there: a home folder on the agent's own disk would be lost with the agent.
var ErrVolumeMissing = &Error{Code: grant.CodeMountFailed, Reason: "the shared volume is not mounted on this node: check the agent's volume and sharedVolume.mountPath"}

// ErrVolumeAmbiguous means that the first shared volume has a directory with the name of an extra shared volume. A
// source could then mean either, and a user would get an empty home folder in place of theirs.
var ErrVolumeAmbiguous = &Error{
	Code:   grant.CodeMountFailed,
	Reason: "the first shared volume has a directory with the name of this shared volume: move that directory away, or choose another name in sharedVolume.extra",
}

// extraVolumeError names the extra shared volume that err is about.
func extraVolumeError(name string, err error) error {
	code, reason := Explain(err)
	return &Error{Code: code, Reason: "shared volume " + name + ": " + reason, Err: err}
}

// locate returns the mount point of the shared volume that a source is on, and the source's path within it.
func (b *Bind) locate(source string) (volumePath, rel string, err error) {
	name, rel := nodeview.SplitSource(source, b.ExtraVolumes)
	switch {
	case b.isAmbiguous(name):
		return "", "", extraVolumeError(name, ErrVolumeAmbiguous)
	case rel == "":
		return "", "", &Error{Code: grant.CodeInvalidSource, Reason: "the source is a whole shared volume: name a directory on it"}
	case storedir.IsReserved(rel): // on any shared volume, because two can be the same volume
		return "", "", &Error{Code: grant.CodeInvalidSource, Reason: "the directory " + storedir.Reserved + " is reserved: name another one"}
	}
	return nodeview.SharedVolumePath(b.SharedVolume, name), rel, nil
}

func (b *Bind) isAmbiguous(name string) bool {
	names := b.ambiguous.Load()
	return names != nil && slices.Contains(*names, name)
}

// openVolume opens a shared volume. The result is not cached, because the shared volume may be mounted or
// remounted after the agent has started.
func (b *Bind) openVolume(path string) (*beneath.Dir, error) {
	volume, err := beneath.OpenRoot(path)
	if err != nil {
		return nil, errors.Join(ErrVolumeMissing, err)
	}
	info, err := b.Table.Stat(volume)
	if err != nil {
		volume.Close()
		return nil, err
	}
	if !info.MountRoot {
		volume.Close()
		return nil, ErrVolumeMissing
	}
	return volume, nil
}

// openFirstVolume implements store.Volume.Open.
func (b *Bind) openFirstVolume() (*beneath.Dir, error) {
	volume, err := b.openVolume(b.SharedVolume)
	if err != nil {
		return nil, ErrVolumeMissing // without the cause, which would read as a missing snapshot
	}
	return volume, nil
}

// CheckNode implements NodeChecker. It checks that every configured shared volume is mounted and has an
// unambiguous name. The checks run in parallel, so they take one timeout.
func (b *Bind) CheckNode(ctx context.Context, table []mnt.Mount) error {
	if b.SharedVolume == "" {
		return nil
	}
	names := append([]string{""}, b.ExtraVolumes...)
	var mounts []mnt.Mount
	for _, name := range names {
		mounts = append(mounts, mnt.Subtree(table, nodeview.SharedVolumePath(b.SharedVolume, name))...)
	}
	b.volumeMounts.Store(&mounts)
	errs := make([]error, len(names))
	var checks sync.WaitGroup
	for i, name := range names {
		checks.Go(func() {
			_, errs[i] = deadline.Do(ctx, b.Budget, b.Timeout, func() (struct{}, error) {
				return struct{}{}, b.checkVolume(name)
			}, nil, deadline.Key{Name: "shared-volume:" + name, Limit: 1})
		})
	}
	checks.Wait()
	for i, name := range names {
		err := errs[i]
		if b.isAmbiguous(name) {
			err = ErrVolumeAmbiguous
		}
		if err == nil {
			continue
		}
		if name == "" {
			return err
		}
		return extraVolumeError(name, err)
	}
	return nil
}

// checkVolume checks that a shared volume is mounted. On the first shared volume it also looks for directories with
// the names of the others. It may block indefinitely.
func (b *Bind) checkVolume(name string) error {
	volume, err := b.openVolume(nodeview.SharedVolumePath(b.SharedVolume, name))
	if err != nil {
		return err
	}
	defer volume.Close()
	if name != "" {
		return nil
	}
	var found []string
	for _, extra := range b.ExtraVolumes {
		if dir, err := volume.Open(extra); err == nil {
			dir.Close()
			found = append(found, extra)
		}
	}
	b.ambiguous.Store(&found)
	return nil
}
