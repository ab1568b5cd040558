package delivery

import (
	"errors"
	"io/fs"
	"path"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/image"
)

// initLayer returns the overlay.Hooks.InitLayer for a copy of the image with this digest that is to be a Pod's root.
func (d *Holder) initLayer(digest string) func(dir, base string) error {
	return func(dir, base string) error {
		config, err := d.ContentStores.Config(digest)
		if err != nil {
			return explainImageConfig(err)
		}
		return image.WriteInitLayer(dir, base, config)
	}
}

// workingDir returns the WORKDIR of a mounted image. It returns "" if a symlink leads to that directory, because the
// directory's changes then have other paths.
func (d *Holder) workingDir(digest string, mount mnt.Detached) string {
	config, _ := d.ContentStores.Config(digest) // initLayer reports the error
	root, err := mount.Root()
	if err != nil {
		return ""
	}
	defer root.Close()
	name := path.Join("/", config.WorkingDir)
	dir, err := root.Open(name[1:])
	dir.Close()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	return name
}

// explainImageConfig refuses the root. Without the image's PATH, commands would silently run other programs.
func explainImageConfig(err error) error {
	if !errors.Is(err, image.ErrNotFound) {
		return &Error{Code: grant.CodeMountFailed, Reason: "the image's ENV and WORKDIR cannot be read on this node: see the log of the node agent", Err: err}
	}
	return &Error{
		Code: grant.CodePodUnsupported, MinBackoff: time.Minute, MaxBackoff: time.Hour, Err: err,
		Reason: "a root needs the image's ENV and WORKDIR, which the agent reads from containerd, and has not found on this node: " +
			"add containerd's root directory to the chart's kinds.image.containerdDirs",
	}
}
