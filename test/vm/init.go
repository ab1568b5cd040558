package vm

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/netaddr/netaddrtest"
)

// Init must be called by TestMain. As pid 1 of a virtual machine, it runs the command and powers
// off. Elsewhere it does nothing.
func Init() {
	if os.Getpid() != 1 || filepath.Clean(os.Args[0]) != "/init" {
		return
	}
	if err := runInit(); err != nil {
		fmt.Println("init:", err)
	}
	unix.Sync()
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
	os.Exit(1) // the kernel panics, and panic=-1 stops the machine
}

func runInit() error {
	text, err := os.ReadFile(initConfigPath)
	if err != nil {
		return err
	}
	var o initConfig
	if err := json.Unmarshal(text, &o); err != nil {
		return err
	}
	// A root that can be moved and shared: the first one, rootfs, can be neither.
	if err := unix.Mount("tmpfs", "/run", "tmpfs", 0, ""); err != nil {
		return fmt.Errorf("mount /run: %w", err)
	}
	for _, m := range []struct{ kind, on string }{
		{"proc", "/proc"}, {"sysfs", "/sys"}, {"devtmpfs", "/dev"}, {"tmpfs", "/tmp"},
	} {
		if err := unix.Mount(m.kind, m.on, m.kind, 0, ""); err != nil {
			return fmt.Errorf("mount %s: %w", m.on, err)
		}
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, ""); err != nil {
		return fmt.Errorf("share the root: %w", err)
	}
	for _, file := range o.Modules {
		if err := load("/" + file); err != nil {
			return fmt.Errorf("load %s: %w", file, err)
		}
	}
	if err := netaddrtest.SetLoopback(true); err != nil {
		return fmt.Errorf("bring up lo: %w", err)
	}
	fmt.Println(beginLine(o.Nonce))
	cmd := exec.Command(o.Command[0], o.Command[1:]...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stdout
	cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/tmp", "TMPDIR=/tmp"}
	err = cmd.Run()
	exit := cmd.ProcessState.ExitCode()
	if cmd.ProcessState == nil {
		fmt.Println(err)
		exit = 127
	}
	fmt.Println(endLine(o.Nonce), exit)
	return nil
}

// MoveRoot moves the root onto a bind mount of the initramfs, because pivot_root does not work on
// rootfs itself.
func MoveRoot() error {
	const at = "/run/root"
	return errors.Join(
		os.Mkdir(at, 0o755),
		unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""),
		unix.Mount("/", at, "", unix.MS_BIND|unix.MS_REC, ""),
		os.Chdir(at),
		unix.Mount(at, "/", "", unix.MS_MOVE, ""),
		unix.Chroot("."),
		os.Chdir("/"),
	)
}

func load(file string) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	const compressed = 4 // MODULE_INIT_COMPRESSED_FILE, 5.17
	flags := 0
	if ext := filepath.Ext(file); ext != ".ko" {
		flags = compressed
	}
	err = unix.FinitModule(int(f.Fd()), "", flags)
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	return err
}

// killWithParent returns attributes that kill a child when the test exits.
func killWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
