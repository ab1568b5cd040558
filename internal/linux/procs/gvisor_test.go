package procs

import (
	"slices"
	"testing"
)

// As they are on a node: kubelet's volume, the tree on it, and a grant in the tree.
const goferTable = `20 10 0:30 / / rw - overlay overlay rw
21 20 0:31 / /mnt/datalayer rw master:1 - tmpfs tmpfs rw
22 21 0:32 / /mnt/datalayer ro master:2 - tmpfs tree rw
23 22 0:33 /home/ada /mnt/datalayer/ada rw - ext4 claim rw
`

func TestAGVisorContainerSeesOnlyTheMountsThatItsGoferOpened(t *testing.T) {
	for name, c := range map[string]struct {
		opened, setting string
		sees            []int
	}{
		"the tree, which was there when it started": {"22", "--dcache=5", []int{20, 21, 22, 23}},
		"kubelet's volume, and the tree came later": {"21", "--overlay2=root:self", []int{20, 21}},
		"and keeps what is written":                 {"22", "--overlay2=all:memory", []int{20}},
		"and does not look again":                   {"22", "--file-access-mounts=exclusive", []int{20}},
	} {
		t.Run(name, func(t *testing.T) {
			tr := newTree(t)
			tr.add(7, "0::/kubepods/besteffort/pod"+uidA+"\n", 'S', 7)
			tr.write(7, "cmdline", "runsc-gofer\x00"+c.setting+"\x00gofer\x00--bundle\x00/run/"+id1+"\x00"+id1+"\x00")
			tr.write(7, "mountinfo", goferTable)
			tr.write(7, "fdinfo/3", "pos:\t0\nflags:\t012000000\nmnt_id:\t20\nino:\t2\n")
			tr.write(7, "fdinfo/4", "pos:\t0\nflags:\t012000000\nmnt_id:\t"+c.opened+"\nino:\t1\n")
			f := tr.finder()
			ps, err := f.List(uidA)
			check(t, err)
			if !f.GVisorDentryCacheEnabled() {
				t.Error("it has no cache")
			}
			if len(ps) != 1 || ps[0].Container != id1 {
				t.Fatalf("found %+v", ps)
			}
			mounts, err := f.Mounts(ps[0])
			check(t, err)
			var sees []int
			for _, m := range mounts {
				sees = append(sees, m.ID)
			}
			if !slices.Equal(sees, c.sees) {
				t.Errorf("it sees %v, want %v", sees, c.sees)
			}
			tr.write(7, "cmdline", "runsc-gofer\x00--dcache=0\x00gofer\x00"+id1+"\x00")
			if f.GVisorDentryCacheEnabled() {
				t.Error("it has a cache")
			}
		})
	}
}
