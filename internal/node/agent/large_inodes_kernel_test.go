package agent_test

import (
	"errors"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
)

// Overlayfs reports another device for a file whose inode number leaves no room for the number of its layer. Amazon EFS
// has such numbers, and so does an image whose layers are on several filesystems.
func TestAnOpenFileWithALargeInodeNumberHoldsItsOverlay(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m, point := n.RunningPod("pod"), copyOf(image("tools@"+digestOf("1"))), newVolume(t, n)
	// The files of the fourth filesystem have the highest bit set.
	layers := []string{newVolume(t, n), newVolume(t, n), newVolume(t, n), newVolume(t, n, "bin/tool")}
	must(t, unix.Mount("overlay", point, "overlay", 0, "xino=on,lowerdir="+strings.Join(layers, ":")))
	p.NewHolder("a", m).Start(point)
	mustMount(p, m)
	var dirStat, fileStat unix.Stat_t
	must(t, errors.Join(unix.Stat(p.VolumePath()+"/tools/bin", &dirStat), unix.Stat(p.VolumePath()+"/tools/bin/tool", &fileStat)))
	if dirStat.Dev == fileStat.Dev {
		t.Fatalf("the file with the inode number %#x has the overlay's device", fileStat.Ino)
	}

	reader := p.Ctr.AsUser(7, 7) // a file that is opened for writing would be copied up
	file, err := reader.Hold(in + "tools/bin/tool")
	must(t, err)
	must(t, p.Ctr.Chdir(in+"tools/bin")) // this explains the EBUSY of the unmount
	p.Grant()
	p.MustReport(grant.StateDegraded, nil, codes("tools", "HELD"))
	must(t, p.Ctr.Chdir("/"))
	if st := settle(p); !strings.Contains(st.Messages["tools"], "still uses it (open file)") {
		t.Errorf("the status is %+v", st)
	}
	must(t, reader.Drop(file))
	mustMount(p)
}
