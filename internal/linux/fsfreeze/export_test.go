package fsfreeze

import "github.com/datalayer/node-mounts/internal/linux/mnt"

const FIFREEZE, FITHAW = fiFreeze, fiThaw

func (f *Freezer) KillWatchdog() error { return f.watchdog.Process.Kill() }

func (f *Freezer) WatchdogPID() int { return f.watchdog.Process.Pid }

func CgroupDir(mounts []mnt.Mount, line string) (string, error) { return cgroupDir(mounts, line) }
