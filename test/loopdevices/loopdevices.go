//go:build linux

// Package loopdevices finds the loop devices of writable copies. No namespace contains a loop device, so a test that
// makes the kernel create many removes them itself.
package loopdevices

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func all() (names []string) {
	paths, _ := filepath.Glob("/sys/block/loop*") // the pattern is valid
	for _, path := range paths {
		names = append(names, filepath.Base(path))
	}
	return names
}

// Of returns the names of the loop devices that are attached to the copies of a Pod.
func Of(podUID string) []string {
	return slices.DeleteFunc(all(), func(name string) bool {
		image, _ := os.ReadFile("/sys/block/" + name + "/loop/backing_file") // a detached device has no such file
		return !strings.Contains(string(image), podUID)
	})
}

// RemoveAfter removes the devices in used at the end of the test, unless they exist already or are in use by then.
func RemoveAfter(t testing.TB, used *[]string) {
	existing := all()
	t.Cleanup(func() {
		for _, name := range *used {
			if slices.Contains(existing, name) {
				continue
			}
			if err := remove(name); err != nil && !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.ENODEV) {
				t.Errorf("removing %s: %v", name, err)
			}
		}
	})
}

func remove(name string) error {
	number, err := strconv.Atoi(strings.TrimPrefix(name, "loop"))
	if err != nil {
		return fmt.Errorf("parsing its number: %w", err)
	}
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return err
	}
	defer control.Close()
	return unix.IoctlSetInt(int(control.Fd()), unix.LOOP_CTL_REMOVE, number)
}
