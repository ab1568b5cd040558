package vm_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/vm"
)

func TestMain(m *testing.M) {
	vm.Init()
	simnode.Main()
	if len(os.Args) == 2 {
		switch os.Args[1] {
		case "environment":
			printEnvironment()
			os.Exit(3)
		case "facts":
			if err := printFacts(); err != nil {
				fmt.Println(err)
			}
			os.Exit(0)
		case roleLabelled:
			fmt.Println("error:", becomeLabelled())
			os.Exit(1)
		case roleWait:
			_, _ = io.Copy(io.Discard, os.Stdin)
			os.Exit(0)
		case roleNode:
			if err := simnode.Enter(); err != nil {
				fmt.Println("error:", err)
				os.Exit(1)
			}
			os.Args = []string{os.Args[0], "-test.v"}
			testing.Main(func(string, string) (bool, error) { return true, nil }, []testing.InternalTest{{Name: "a node with SELinux", F: nodeWithSELinux}}, nil, nil)
		}
	}
	os.Exit(m.Run())
}

// printEnvironment runs in the machine.
func printEnvironment() {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		fmt.Println(err)
	}
	fmt.Println("kernel", unix.ByteSliceToString(u.Release[:]))
	text, err := os.ReadFile("/srv/deep/note")
	fmt.Println("note", string(text), err)
	filesystems, err := os.ReadFile("/proc/filesystems")
	fmt.Println("fuse", strings.Contains(string(filesystems), "fuse"), err)
}

//soak:only versions
func TestCommandRunsOnAnotherKernelAndReturnsItsExitStatus(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	tree := t.TempDir()
	if err := os.MkdirAll(filepath.Join(tree, "deep"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(tree, "deep", "note"), []byte("carried"), 0o644); err != nil {
		t.Fatal(err)
	}
	kernelDir := assets.Path(t, "kernels", "5.10")
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	got, err := vm.Machine{
		Kernel: kernelDir, Modules: []string{"fuse"},
		Files:   map[string]string{"/bin/guest": self, "/srv": tree},
		Command: []string{"/bin/guest", "environment"},
	}.Run(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if got.Exit != 3 {
		t.Errorf("exit status %d, want 3\n%s", got.Exit, got.Output)
	}
	for _, want := range []string{"kernel 5.10.", "note carried <nil>", "fuse true <nil>"} {
		if !strings.Contains(got.Output, want) {
			t.Errorf("the output has no %q:\n%s", want, got.Output)
		}
	}
}

//soak:only versions
func TestAMachineThatDoesNotBootIsAnErrorWithItsConsole(t *testing.T) {
	kernelDir := assets.Path(t, "kernels", "5.10")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := vm.Machine{
		Kernel: kernelDir, Command: []string{"/bin/none"}, MemoryMiB: 16,
	}.Run(ctx)
	if err == nil {
		t.Fatal("a machine without room for its kernel ran a command")
	}
	if _, err := (vm.Machine{Kernel: t.TempDir(), Command: []string{"x"}}).Run(ctx); err == nil {
		t.Error("a machine without a kernel ran")
	}
	if _, err := (vm.Machine{Kernel: kernelDir, Modules: []string{"none"}, Command: []string{"x"}}).Run(ctx); err == nil || !strings.Contains(err.Error(), "no module none") {
		t.Errorf("a module that is not there: %v", err)
	}
}
