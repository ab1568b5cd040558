package store_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

func cacheFile(t *testing.T, c *store.PackCache, namespace, name string) {
	t.Helper()
	file, err := c.Of(namespace).OpenFile(name, os.O_RDWR|os.O_CREATE)
	if err != nil {
		t.Fatal(err)
	}
	_, err = file.WriteString(name)
	if err := errors.Join(err, file.Close()); err != nil {
		t.Fatal(err)
	}
}

func isCached(c *store.PackCache, namespace, name string) bool {
	file, err := c.Of(namespace).OpenFile(name, os.O_RDONLY)
	file.Close()
	return err == nil
}

func TestACachedPackIsFoundOnlyInItsOwnDirectoryAndWhileThatListsIt(t *testing.T) {
	root := t.TempDir()
	old := store.NewPackCache(root, &diskspace.Disk{Dir: root})
	cacheFile(t, old, "team", "ada/packs/1.pack")
	cacheFile(t, old, "team", "ada/packs/2.pack")
	c := store.NewPackCache(root, &diskspace.Disk{Dir: root})
	c.Adopt()
	if _, idle := c.Usage(); idle == 0 || !isCached(c, "team", "ada/packs/1.pack") {
		t.Errorf("the next agent has %d bytes of %v", idle, c.Directories())
	}
	if isCached(c, "other", "ada/packs/1.pack") || isCached(c, "team", "bob/packs/1.pack") {
		t.Error("another directory has the pack")
	}
	c.Retain(store.Directory{Namespace: "team", ID: "ada"}, []pack.Pack{{Name: "2.pack"}})
	if isCached(c, "team", "ada/packs/1.pack") || !isCached(c, "team", "ada/packs/2.pack") {
		t.Error("the cache has not kept exactly the listed pack")
	}
}

func TestTheLeastRecentlyUsedDirectoryIsEvicted(t *testing.T) {
	root := t.TempDir()
	c := store.NewPackCache(root, &diskspace.Disk{Dir: root})
	for i := range 300 {
		cacheFile(t, c, "team", fmt.Sprint(i, "/packs/1.pack"))
		isCached(c, "team", "0/packs/1.pack")
	}
	files, _ := os.ReadDir(root)
	if len(files) != 256 || !isCached(c, "team", "0/packs/1.pack") || isCached(c, "team", "1/packs/1.pack") {
		t.Errorf("the cache has %d directories", len(files))
	}
	const moreThanAnyDisk = 1 << 60
	hasRoom := c.Of("team").Reserve("299/packs/1.pack", moreThanAnyDisk)
	if left := c.Directories(); hasRoom || !slices.Equal(left, []store.Directory{{Namespace: "team", ID: "299"}}) {
		t.Errorf("on a full disk, the cache has %v", left)
	}
}
