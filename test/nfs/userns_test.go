package nfs

import (
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

// mountExt4 mounts a new ext4 on dir. This kernel cannot idmap the tmpfs of a simulated node.
func mountExt4(t *testing.T, dir string) {
	t.Helper()
	image := filepath.Join(t.TempDir(), "disk")
	must(t, exec.CommandContext(t.Context(), mkfs, "-q", "-m0", "-b4096", image, "96M").Run())
	device, err := loop.Attach(image)
	must(t, err)
	defer device.Close()
	must(t, os.MkdirAll(dir, 0o755))
	must(t, unix.Mount(device.Name(), dir, "ext4", 0, ""))
}

// aclFor returns an ACL that also lets this user read; see posix_acl_xattr.h in the kernel.
func aclFor(uid uint32) []byte {
	const none = 1<<32 - 1
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, entry := range [][3]uint32{{0x01, 6, none}, {0x02, 4, uid}, {0x04, 0, none}, {0x10, 4, none}, {0x20, 0, none}} {
		acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(acl, entry[0]|entry[1]<<16), entry[2])
	}
	return acl
}

func inUserNamespace(t *testing.T) {
	const first, second = 1 << 16, 3 << 30
	n, onServer := nodeWithClaim(t, "/squash")
	secrets := &agenttest.Secrets{}
	n.Secrets, n.Policy.Credentials, n.Policy.EnabledKinds[grant.KindSecret] = &secret.Reader{Source: secrets}, true, true
	n.Overlay.Root = filepath.Join(n.Dir, "ext4")
	mountExt4(t, n.Overlay.Root)
	n.Restart()
	makeBase(t, filepath.Join(onServer, "userns"), "file")
	p, q := n.RunningPodInUserNamespace("origin", first), n.RunningPodInUserNamespace("fork", second)
	secrets.Put(p, "keys", map[string][]byte{"key": []byte("value")})
	origin := newWorkspace(t, onServer, "userns")
	st := settle(p, origin, grant.Mount{Kind: grant.KindSecret, Source: "keys", Target: "keys", Owner: "1000:100"},
		export(address, "/squash", "export", grant.ReadWrite), grant.Mount{Kind: grant.KindHome, Source: "userns", Target: "home"}, copyOf("userns", "copy"))
	for _, target := range []string{"export", "home", "copy"} {
		if len(st.Mounted) != 2 || st.Failed[target] != grant.CodePodUnsupported || !strings.Contains(st.Messages[target], "in a bucket") {
			t.Fatalf("the status is %+v", st)
		}
	}
	if facts, _ := n.Agent.Describe(t.Context()); facts.SharedVolume.IDMappable {
		t.Errorf("the claim is %+v", facts.SharedVolume)
	}
	reads(t, p.Ctr.AsUser(1000, 100), "keys/key", "value")
	must(t, p.Ctr.AsUser(1000, 100).WriteFile(in+"s/file", []byte("origin"), 0o600))
	must(t, p.Ctr.WriteFile(in+"s/gone", nil, 0o600))
	must(t, unix.Setxattr(filepath.Join(p.VolumePath(), "s/file"), "system.posix_acl_access", aclFor(first+7), 0))

	suspend(p)
	for _, m := range forkAndCopy(t, onServer, origin) {
		mustMount(q, m)
		must(t, q.Ctr.AsUser(1000, 100).WriteFile(in+m.Target+"/file", []byte("changed"), 0o600))
		must(t, q.Ctr.AsUser(1000, 100).Remove(in+m.Target+"/gone"))
		reads(t, q.Ctr.AsUser(7, 7), m.Target+"/file", "changed")
	}
	discardAll(q)
}

// imageInUserNamespace runs on a kernel that can neither idmap an overlay nor use detached mounts as its layers.
func imageInUserNamespace(t *testing.T) {
	n, _ := nodeWithClaim(t, "/squash")
	n.Policy.EnabledKinds[grant.KindImage] = true
	n.Overlay.Root = filepath.Join(n.Dir, "ext4")
	mountExt4(t, n.Overlay.Root)
	n.Restart()
	snapshots := filepath.Join(n.Dir, "snapshots")
	mountExt4(t, snapshots)
	p := n.RunningPodInUserNamespace("pod", 1<<16)
	digest := "sha256:" + strings.Repeat("1", 64)
	readOnly := grant.Mount{Kind: grant.KindImage, Source: "tools@" + digest, Target: "tools", Mode: grant.ReadOnly}
	writable := grant.Mount{Kind: grant.KindImage, Source: readOnly.Source, Target: "copy", Mode: grant.CopyOnWrite, Size: grant.MinSize}
	p.NewHolder("holder", readOnly).StartImage(snapshots, 2)

	if st := settle(p, readOnly, writable); st.State != grant.StateReady || st.Messages["tools"] != "image "+digest {
		t.Fatalf("the status is %+v", st)
	}
	owner := p.Ctr.AsUser(1000, 100)
	must(t, owner.WriteFile(in+"copy/data/0", []byte("changed"), 0o600))
	reads(t, owner, "copy/data/1", "layer 1")
	reads(t, owner, "tools/data/0", "layer 0")
	discardAll(p)
}
