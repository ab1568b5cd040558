package mnt

import (
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
)

func TestCreatingAUserNamespaceLeavesNoProcess(t *testing.T) {
	ids := []syscall.SysProcIDMap{{HostID: 1 << 16, Size: 1 << 16}}
	for range 50 {
		ns, err := NewUserNamespace(ids, ids)
		if err != nil {
			t.Fatal(err)
		}
		name, _ := os.Readlink("/proc/self/fd/" + strconv.Itoa(int(ns.Fd())))
		links, _ := filepath.Glob("/proc/[0-9]*/ns/user")
		for _, link := range links {
			if other, err := os.Readlink(link); err == nil && other == name {
				t.Errorf("%s is left", link)
			}
		}
		ns.Close()
	}
}
