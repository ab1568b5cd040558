package bridgefs

import "github.com/hanwen/go-fuse/v2/fuse"

// Intercept puts a filesystem between the kernel and the mount.
func (o *Options) Intercept(wrap func(fuse.RawFileSystem) fuse.RawFileSystem) { o.intercept = wrap }
