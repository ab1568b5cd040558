package agent_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// otherID is a user and a group that no Pod runs as.
const otherID = 70

// pathIn returns a path that leads through the container's own mounts.
func pathIn(p *agenttest.Pod, rel string) string {
	return fmt.Sprintf("/proc/%d/root%s%s", p.Ctr.PID(), in, rel)
}

func podOfUser(n *agenttest.Node, name string, uid, gid int64) *agenttest.Pod {
	p := n.RunningPod(name)
	n.API.Update(p.UID, func(api *plan.Pod) { api.SecurityContext.RunAsUser, api.SecurityContext.RunAsGroup = &uid, &gid })
	return p
}

// aclFor returns a POSIX ACL that lets one user and one group read, but not the file's own group.
func aclFor(uid, gid int) []byte {
	const undefined = 1<<32 - 1
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range [][3]int{{0x01, 7, undefined}, {0x02, 5, uid}, {0x04, 0, undefined}, {0x08, 5, gid}, {0x10, 5, undefined}, {0x20, 0, undefined}} {
		acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(acl, uint32(e[0]|e[1]<<16)), uint32(e[2]))
	}
	return acl
}

// describeFiles returns the attributes and data of each file, with "own" in place of the given user and group.
func describeFiles(t *testing.T, root string, uid, gid int) map[string]string {
	t.Helper()
	files, inodes := map[string]string{}, map[uint64]string{}
	own := strings.NewReplacer(fmt.Sprint("uid=", uid, " "), "uid=own ", fmt.Sprint("gid=", gid, " "), "gid=own ", string(aclFor(uid, gid)), "own")
	must(t, filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		must(t, errors.Join(err, unix.Lstat(path, &st)))
		name := strings.TrimPrefix(path, root)
		if inodes[st.Ino] == "" {
			inodes[st.Ino] = name
		}
		target, _ := os.Readlink(path)
		text := fmt.Sprintf("%o uid=%d gid=%d mtime=%v inode=%s target=%s", st.Mode, st.Uid, st.Gid, st.Mtim, inodes[st.Ino], target)
		buf := make([]byte, 4096)
		n, err := unix.Llistxattr(path, buf)
		must(t, err)
		for _, key := range slices.Sorted(strings.SplitSeq(string(buf[:n]), "\x00")) {
			if n, err := unix.Lgetxattr(path, key, buf); err == nil {
				text += fmt.Sprintf(" %s=%s", key, buf[:n])
			}
		}
		if st.Mode&unix.S_IFMT == unix.S_IFREG {
			text += fmt.Sprint(" size=", st.Size, describeData(t, path))
		}
		files[name] = own.Replace(text)
		return nil
	}))
	return files
}

// describeData returns the blocks of a file that are not holes.
func describeData(t *testing.T, path string) (blocks []string) {
	t.Helper()
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	for at, err := f.Seek(0, unix.SEEK_DATA); err == nil; at, err = f.Seek(at+4096, unix.SEEK_DATA) {
		block := make([]byte, 4096)
		_, _ = f.ReadAt(block, at) // the last one is short
		if blocks = append(blocks, fmt.Sprint(at, ":", strings.Trim(string(block), "\x00"))); len(blocks) > 10 {
			t.Fatalf("%s has lost its holes", path)
		}
	}
	return blocks
}

func createFilesOfEveryKind(t *testing.T, root string) {
	t.Helper()
	for _, f := range []struct {
		name     string
		mode     uint32
		uid, gid int
	}{
		{"sticky", unix.S_IFDIR | 0o1777, 0, 0},
		{"sticky/theirs", unix.S_IFREG | 0o644, otherID, otherID},
		{"setgid", unix.S_IFDIR | 0o2775, userID, otherID},
		{"setgid/plain", unix.S_IFDIR | 0o755, userID, groupID},
		{"root-only", unix.S_IFDIR | 0o700, 0, 0},
		{"root-only/key", unix.S_IFREG | 0o644, 0, 0},
		{"large-ids", unix.S_IFREG | 0o600, 1 << 30, 1 << 30},
		{"acl", unix.S_IFREG | 0o600, 0, groupID},
		{"fifo", unix.S_IFIFO | 0o640, userID, groupID},
		{"own", unix.S_IFREG | 0o600, userID, groupID},
	} {
		if f.mode&unix.S_IFMT == unix.S_IFDIR {
			must(t, os.Mkdir(root+f.name, 0))
		} else {
			must(t, unix.Mknod(root+f.name, f.mode, 0))
		}
		must(t, errors.Join(os.Chown(root+f.name, f.uid, f.gid), unix.Chmod(root+f.name, f.mode&0o7777)))
	}
	must(t, errors.Join(
		os.WriteFile(root+"own", []byte("content"), 0), os.Link(root+"own", root+"setgid/link"), os.Link(root+"fifo", root+"setgid/fifo"),
		os.Symlink("own", root+"symlink"), os.Lchown(root+"symlink", otherID, groupID),
		unix.Setxattr(root+"own", "user.a=%3D", []byte("\x00\xff\n"), 0), unix.Setxattr(root+"own", "user.empty", nil, 0),
		unix.Setxattr(root+"acl", "system.posix_acl_access", aclFor(otherID, otherID), 0),
		unix.Setxattr(root+"large-ids", "system.posix_acl_access", aclFor(userID, groupID), 0),
		unix.Setxattr(root+"setgid", "system.posix_acl_default", aclFor(userID, groupID), 0),
		unix.Setxattr(root, "user.root", []byte("value"), 0), os.Chown(root, userID, otherID), unix.Chmod(root, 0o2700),
	))
}

// createSparseFiles creates files as LMDB does: a few pages of data, and the size of the whole mapping.
func createSparseFiles(t *testing.T, root string) {
	t.Helper()
	for name, offsets := range map[string][]int64{"data.mdb": {0, 4096, 1 << 30}, "hole": nil, "tail": {1<<40 - 4}} {
		f, err := os.Create(root + name)
		must(t, err)
		for _, at := range offsets {
			_, err := f.WriteAt([]byte("page"), at)
			must(t, err)
		}
		must(t, errors.Join(f.Truncate(1<<40), f.Close()))
	}
}

func wantSameFiles(t *testing.T, origin, copied map[string]string) {
	t.Helper()
	all := maps.Clone(origin)
	maps.Copy(all, copied)
	for name := range all {
		if origin[name] != copied[name] {
			t.Errorf("%q is\n%q in the copy, want\n%q", name, copied[name], origin[name])
		}
	}
}

func TestSnapshotsOfSnapshotsKeepTheAttributesOfTheirOriginWithTheirOwnUser(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin := n.RunningPod("origin")
	mustMount(origin, newWorkspace(n, scratch("s")))
	createFilesOfEveryKind(t, pathIn(origin, "s/"))
	want := describeFiles(t, pathIn(origin, "s/"), userID, groupID)
	mustSnapshot(origin, "s", "descendant@0")
	for i, c := range []struct {
		ref      string
		uid, gid int
	}{{"descendant@0", 2000, 200}, {"descendant@0", userID, groupID}, {"descendant@1", 3000, 300}, {"descendant@3", userID, groupID}} {
		copied := podOfUser(n, fmt.Sprint("copied", i), int64(c.uid), int64(c.gid))
		mustMount(copied, newWorkspace(n, fromSnapshot(scratch("s"), c.ref)))
		wantSameFiles(t, want, describeFiles(t, pathIn(copied, "s/"), c.uid, c.gid))
		mustSnapshot(copied, "s", fmt.Sprint("descendant@", i+1))

		user := copied.Ctr.AsUser(c.uid, c.gid)
		for _, name := range []string{"root-only/key", "acl"} {
			_, err := user.ReadFile(in + "s/" + name)
			wants(t, "reading "+name, err, unix.EACCES)
		}
		wants(t, "removing another user's file from a sticky directory", user.Remove(in+"s/sticky/theirs"), unix.EPERM)
		must(t, user.WriteFile(in+"s/own", nil, 0))
	}
}

func TestSparseFilesStaySparseInSnapshotsAndTheirCopies(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	mounts := []grant.Mount{newWorkspace(n, scratch("s0"))}
	mustMount(p, mounts...)
	createSparseFiles(t, pathIn(p, "s0/"))
	want := describeFiles(t, pathIn(p, "s0/"), userID, groupID)
	for i := range 2 {
		ref, copied := fmt.Sprint("descendant@", i), fmt.Sprint("s", i+1)
		if head := mustSnapshot(p, fmt.Sprint("s", i), ref); pack.TotalSize(head.Packs) > 64<<10 {
			t.Errorf("the snapshot is %+v", head)
		}
		mounts = append(mounts, newWorkspace(n, fromSnapshot(scratch(copied), ref)))
		mustMount(p, mounts...)
		wantSameFiles(t, want, describeFiles(t, pathIn(p, copied+"/"), userID, groupID))
	}
}

func TestTheRootOfACopyKeepsItsAttributesThroughAReboot(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	storeSnapshot(n, "a@1", nil)
	mustMount(p, scratch("s"), fromSnapshot(scratch("copied"), "a@1"))
	want := map[string]map[string]string{}
	for _, root := range []string{"s/", "copied/"} {
		must(t, errors.Join(os.Chown(pathIn(p, root), otherID, otherID), os.Chmod(pathIn(p, root), 0o700)))
		want[root] = describeFiles(t, pathIn(p, root), userID, groupID)
	}
	reboot(t, n, p)
	startAgain(p)
	for root, files := range want {
		wantSameFiles(t, files, describeFiles(t, pathIn(p, root), userID, groupID))
	}
}

func TestASnapshotThatWasReplacedOnTheClaimIsRefusedAlthoughItMatchesItsRecord(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, p := n.RunningPod("origin"), n.RunningPod("pod")
	mustMount(origin, newWorkspace(n, scratch("s")))
	write(origin, "s/file", "genuine")
	genuine := mustSnapshot(origin, "s", "a@1")
	pinned := withDigest(n, "a@1")
	write(origin, "s/file", "forged")
	forged := mustSnapshot(origin, "s", "a@2")
	dir, kept := storeDir(n, "a@1"), filepath.Join(n.SharedVolume, "kept")
	must(t, errors.Join(os.Rename(dir, kept), os.Rename(storeDir(n, "a@2"), dir)))

	mustMount(origin, fromSnapshot(scratch("cached"), "a@1")) // this must not get into a copy with the digest
	mustRefuse(p, fromSnapshot(scratch("s"), pinned), grant.CodeSnapshotRefused, "digest")

	// The record is the genuine one, and its pack is forged.
	planted, intact := packPath(n, "a@1", genuine.Packs[0]), filepath.Join(n.SharedVolume, "intact")
	must(t, errors.Join(os.Rename(dir, storeDir(n, "a@2")), os.Rename(kept, dir)))
	must(t, errors.Join(os.Rename(planted, intact), os.Rename(packPath(n, "a@2", forged.Packs[0]), planted)))
	mustRefuse(p, fromSnapshot(scratch("t"), pinned), grant.CodeSnapshotRefused, "damaged")
	must(t, os.Rename(intact, planted))
	mustMount(p, fromSnapshot(scratch("u"), pinned))
	mustRead(p, "u/file", "genuine")
}
