package bridgefs_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hanwen/go-fuse/v2/posixtest"
)

// leftOut are the tests that do not apply to this filesystem.
var leftOut = []string{
	"FcntlFlockLocksFile", "OpenSymlinkRace", // they fail on a disk too
	"FallocateKeepSize",                               // refused, see Fallocate
	"RenameOpenDir", "Tmpfile", "XAttr", "XAttrLarge", // not offered: they would skip themselves
}

func TestPOSIX(t *testing.T) {
	c := start(t, 0)
	for name, test := range posixtest.All {
		if slices.Contains(leftOut, name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(c.mount, name)
			if err := os.Mkdir(dir, 0o755); err != nil {
				t.Fatal(err)
			}
			test(t, dir)
		})
	}
}
