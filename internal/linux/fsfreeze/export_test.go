package fsfreeze

import "github.com/datalayer/node-mounts/internal/linux/mnt"

const FIFREEZE = fiFreeze

func (f *Freezer) KillWatchdog() error { return f.watchdog.Process.Kill() }

func CgroupDir(mounts []mnt.Mount, line string) (string, error) { return cgroupDir(mounts, line) }
