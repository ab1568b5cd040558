// Command fusecsi is a CSI node plugin for tests. Like the drivers of GCS, Azure Blob and JuiceFS, it serves each
// volume with a FUSE process, and ends that process when the volume is unstaged, even if copies of the mount remain.
// The files of a volume are in DIR/VOLUME_ID, where a test can check them.
//
//	fusecsi driver NAME NODE SOCKET DIR
//	fusecsi serve DIR MOUNTPOINT
package main

import (
	"fmt"
	"net"
	"os"
	"syscall"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"google.golang.org/grpc"
)

func main() {
	var err error
	switch args := os.Args[1:]; {
	case len(args) == 5 && args[0] == "driver":
		err = listen(args[3], &driver{name: args[1], node: args[2], dir: args[4], servers: map[string]*os.Process{}})
	case len(args) == 3 && args[0] == "serve":
		err = serve(args[1], args[2])
	default:
		err = fmt.Errorf("invalid arguments %q: see the package's documentation", args)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func listen(socket string, d *driver) error {
	_ = os.Remove(socket) // left by the previous boot
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	server := grpc.NewServer()
	csi.RegisterIdentityServer(server, d)
	csi.RegisterNodeServer(server, d)
	return server.Serve(listener)
}

// serve mounts dir, prints a line, and serves it until the process is killed.
func serve(dir, mountPoint string) error {
	syscall.Umask(0) // the kernel has applied the caller's
	root, err := fs.NewLoopbackRoot(dir)
	if err != nil {
		return err
	}
	server, err := fs.Mount(mountPoint, root, &fs.Options{MountOptions: fuse.MountOptions{
		AllowOther: true, DirectMountStrict: true, FsName: "fusecsi", Name: "fusecsi", Options: []string{"default_permissions"},
		// With passthrough, open files would keep working without this process.
		DisabledCapabilities: fuse.CAP_PASSTHROUGH,
	}})
	if err != nil {
		return err
	}
	fmt.Println("mounted")
	server.Wait()
	return nil
}
