package bridgefs_test

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"testing"
	"time"
)

func TestParallelReadersFetchEachByteOnce(t *testing.T) {
	mebibytes := 200 // three times the cache
	if info, _ := debug.ReadBuildInfo(); slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		mebibytes = 50 // encryption is ten times as slow
	}
	for _, readers := range []int{10, 50} {
		t.Run(strconv.Itoa(readers), func(t *testing.T) {
			c := start(t, 10*time.Millisecond, manyCachedFiles)
			c.onLaptop(t, fmt.Sprintf("for i in $(seq %d); do truncate -s %dM $i; done", readers, mebibytes/readers))
			c.far.Throttle(100 << 20)
			if got := sh(t, c.mount, "for f in *; do cat $f & done | wc -c"); got != fmt.Sprintln(mebibytes<<20) {
				t.Errorf("the readers got %s", got)
			}
			if sent := int(c.far.Bytes() >> 20); sent > mebibytes*11/10 {
				t.Errorf("%d MiB were sent for %d", sent, mebibytes)
			}
		})
	}
}

// fillDir returns a new directory with 20 small files that belong to another user.
func fillDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	sh(t, dir, `mkdir tree; for i in $(seq 20); do echo $i >tree/$i; done; : >tree/1; ln -s 2 tree/link
		chmod 754 tree/*; touch -d 2020-01-02 tree/*; chown -hR 4321:4321 tree; tar cf tree.tar tree`)
	return dir
}

func TestArchivesOfAnotherOwnerCanBeUnpackedAsRoot(t *testing.T) {
	from := fillDir(t)
	const list = "cd tree; stat -c '%n %a %s %Y' [0-9]*; cat [0-9]*"
	for _, script := range []string{"tar xf " + from + "/tree.tar", "cp -a " + from + "/tree ."} {
		c := start(t, 2*time.Millisecond, manyCachedFiles)
		sh(t, c.mount, script)
		for _, dir := range []string{c.laptop, c.mount} {
			if got, want := sh(t, dir, list), sh(t, from, list); got != want {
				t.Errorf("%s: %s has\n%s", script, dir, got)
			}
		}
	}
}

// One request creates the file, one carries its data, mode and times, and the last, for which
// nothing waits, closes it.
func TestTarNeedsThreeRequestsForAFile(t *testing.T) {
	from := fillDir(t)
	c := start(t, 2*time.Millisecond, manyCachedFiles)
	sh(t, c.mount, "tar xf "+from+"/tree.tar --no-same-owner")
	if requests := c.folder.Activity().Requests; requests > 20*3+25 {
		t.Errorf("20 files took %d requests", requests)
	}
}

func TestAWriteAfterUtimesUpdatesTheModificationTime(t *testing.T) {
	c := start(t, 2*time.Millisecond, manyCachedFiles)
	f := c.create(t, "f")
	past := time.Unix(1e9, 0)
	_, err := f.WriteString("one")
	must(t, err)
	must(t, os.Chtimes(f.Name(), past, past))
	if attr, err := f.Stat(); err != nil || !attr.ModTime().Equal(past) || attr.Size() != 3 {
		t.Errorf("after utimes: %v, %v", attr, err)
	}
	_, err = f.WriteString("two")
	must(t, err)
	must(t, f.Close())
	if attr, err := os.Stat(filepath.Join(c.laptop, "f")); err != nil || attr.ModTime().Equal(past) || attr.Size() != 6 {
		t.Errorf("after the next write: %v, %v", attr, err)
	}
}
