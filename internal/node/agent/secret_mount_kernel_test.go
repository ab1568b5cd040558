package agent_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

// secretPod is a Pod that has the Secret "keys" mounted at the target "k".
type secretPod struct {
	*agenttest.Pod
	secrets agenttest.Secrets
	apiDown atomic.Bool
	t       *testing.T
}

func (p *secretPod) Secret(ctx context.Context, namespace, name string) (secret.Object, error) {
	if p.apiDown.Load() {
		return secret.Object{}, errors.New("connection refused")
	}
	return p.secrets.Secret(ctx, namespace, name)
}

func keysMount(target string) grant.Mount {
	return grant.Mount{Kind: grant.KindSecret, Source: "keys", Target: target, Mode: grant.ReadWrite}
}

func newSecretPod(t *testing.T) *secretPod {
	n := agenttest.NewNode(t)
	p := &secretPod{Pod: n.RunningPod("pod"), t: t}
	n.Secrets, n.Policy.Credentials, n.Policy.EnabledKinds[grant.KindSecret] = &secret.Reader{Source: p}, true, true
	n.Restart()
	p.put("a", "1", "b", "1")
	p.Grant(keysMount("k"))
	p.MustReport(grant.StateReady, []string{"k"}, nil)
	return p
}

// put replaces the Secret by pairs of keys and values.
func (p *secretPod) put(pairs ...string) {
	data := map[string][]byte{}
	for i := 0; i < len(pairs); i += 2 {
		data[pairs[i]] = []byte(pairs[i+1])
	}
	p.secrets.Put(p.Pod, "keys", data)
}

func (p *secretPod) hasAfterResync(want ...string) {
	p.t.Helper()
	must(p.t, p.N.Agent.Resync(p.t.Context()))
	p.has(want...)
}

// has checks the files that an unprivileged user reads, as pairs of names and contents.
func (p *secretPod) has(want ...string) {
	p.t.Helper()
	user := p.Ctr.AsUser(4321, 4321)
	names, err := user.ReadDir(in + "k")
	must(p.t, err)
	var got []string
	for _, name := range names {
		if !strings.HasPrefix(name, "..") {
			value, err := user.ReadFile(in + "k/" + name)
			must(p.t, err)
			got = append(got, name, string(value))
		}
	}
	if hidden := len(names) - len(got)/2; !slices.Equal(got, want) || hidden > 2 || len(want) == 0 && hidden > 0 {
		p.t.Errorf("the mount has %q in %q, want %q", got, names, want)
	}
}

func TestASecretIsMountedReadOnlyInMemoryAndUpdatedInPlace(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	p.hasAfterResync("a", "1", "b", "1")
	wants(t, "a write by root", p.Ctr.WriteFile(in+"k/new", nil, 0o644), unix.EROFS)
	before := seenBy(t, p.Ctr)["k"][0]

	p.put("a", "2", "c", "2")
	p.hasAfterResync("a", "2", "c", "2")
	p.N.Restart()
	p.put(".hidden", "3")
	p.hasAfterResync(".hidden", "3")
	p.MustReport(grant.StateReady, []string{"k"}, nil)
	if after := seenBy(t, p.Ctr)["k"][0]; after != before || after.FSType != "tmpfs" {
		t.Errorf("the mount was %+v and is %+v", before, after)
	}
	p.Annotate(nil)
	p.Reconcile()
	clean(t, p.N, p.Pod)
}

func TestAnotherVersionInTheGrantUpdatesASecretWithoutAResyncOrARemount(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	before := seenBy(t, p.Ctr)["k"][0]
	m := keysMount("k")
	m.SecretVersion = "2"
	p.put("a", "2")
	p.Grant(m)
	p.MustReport(grant.StateReady, []string{"k"}, nil)
	p.has("a", "2")
	if after := seenBy(t, p.Ctr)["k"][0]; after != before {
		t.Errorf("the mount was %+v and is %+v", before, after)
	}

	p.put("a", "3")
	p.Reconcile()
	p.has("a", "2") // other reconciles cost the API server nothing
}

func TestAMountedSecretIsNotSwappedAndHiddenFromTheNodesUsers(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	tree := treeOf(p.N, p.Pod)
	info, err := os.Stat(filepath.Dir(tree))
	must(t, err)
	if owner := info.Sys().(*syscall.Stat_t).Uid; owner != 0 || info.Mode().Perm() != 0o700 {
		t.Errorf("the directory of the trees has the owner %d and the mode %v", owner, info.Mode())
	}

	tmpfs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	must(t, err)
	defer unix.Close(tmpfs)
	kernelHasNoswap := unix.FsconfigSetFlag(tmpfs, "noswap") == nil
	table, err := os.ReadFile("/proc/self/mountinfo")
	must(t, err)
	_, rest, _ := strings.Cut(string(table), " "+tree+"/k ")
	options, _, _ := strings.Cut(rest, "\n")
	if !strings.Contains(options, " tmpfs ") || strings.Contains(options, "noswap") != kernelHasNoswap {
		t.Errorf("the Secret is mounted with %q; the kernel has noswap: %t", options, kernelHasNoswap)
	}
}

func TestTheFilesOfADeletedSecretAreRemovedButSurviveAnOutage(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	p.apiDown.Store(true)
	p.hasAfterResync("a", "1", "b", "1")
	p.MustReport(grant.StateReady, []string{"k"}, nil)

	p.apiDown.Store(false)
	p.secrets.Delete(p.Pod, "keys")
	p.hasAfterResync()
	p.MustReport(grant.StateDegraded, []string{"k"}, codes("k", "MOUNT_DEAD"))
	p.apiDown.Store(true)
	p.hasAfterResync()
	p.MustReport(grant.StateDegraded, []string{"k"}, codes("k", "MOUNT_DEAD")) // not ready and empty

	p.apiDown.Store(false)
	before := seenBy(t, p.Ctr)["k"][0]
	p.put("a", "2")
	p.N.Restart() // forgets the backoff
	p.Reconcile()
	p.secrets.Delete(p.Pod, "keys")
	p.hasAfterResync()
	p.Reconcile()
	p.put("a", "2")
	p.Reconcile() // attempts a remount before the next probe
	p.hasAfterResync("a", "2")
	p.MustReport(grant.StateReady, []string{"k"}, nil)
	if after := seenBy(t, p.Ctr)["k"][0]; after != before {
		t.Errorf("the mount was %+v and is %+v", before, after)
	}
}

func TestAReaderNeverSeesAPartialValue(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	const size = 64 << 10
	p.put("a", strings.Repeat("0", size))
	must(t, p.N.Agent.Resync(t.Context()))
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		var err error
		for ctx.Err() == nil && err == nil {
			var value []byte
			// As with kubelet, a lookup can race with the removal of the previous version.
			if value, err = os.ReadFile(p.VolumePath() + "/k/a"); errors.Is(err, fs.ErrNotExist) {
				err = nil
			} else if err == nil && strings.Count(string(value), string(value[:min(1, len(value))])) != size {
				err = fmt.Errorf("read %d bytes", len(value))
			}
		}
		done <- err
	}()
	for i := range 30 {
		p.put("a", strings.Repeat(fmt.Sprint(i%10), size))
		must(t, p.N.Agent.Resync(t.Context()))
	}
	stop()
	must(t, <-done)
}

func TestASecretOfAnotherPodOrWithTooManyKeysIsRefused(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	p.secrets.Set(p.Pod, "foreign", secret.Object{Data: secret.NewData(map[string][]byte{"a": {1}})})
	many := map[string][]byte{}
	for i := range 257 {
		many[fmt.Sprint(i)] = nil
	}
	p.secrets.Put(p.Pod, "many", many)
	p.Grant(grant.Mount{Kind: grant.KindSecret, Source: "foreign", Target: "f"}, grant.Mount{Kind: grant.KindSecret, Source: "many", Target: "m"})
	p.MustReport(grant.StateFailed, nil, codes("f", "SECRET_REFUSED", "m", "SECRET_REFUSED"))
}

func TestARefusedUpdateRemovesTheOldValues(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	many := map[string][]byte{}
	for i := range 257 {
		many[fmt.Sprint(i)] = nil
	}
	p.secrets.Put(p.Pod, "keys", many)
	p.hasAfterResync()
	p.MustReport(grant.StateDegraded, []string{"k"}, codes("k", "MOUNT_DEAD"))
	p.put("a", "2")
	p.hasAfterResync("a", "2")

	// Other Secrets leave the Pod no memory for the next version.
	p.secrets.Put(p.Pod, "large", map[string][]byte{"a": make([]byte, 1<<20)})
	mounts := []grant.Mount{keysMount("k")}
	for i := range 15 {
		mounts = append(mounts, grant.Mount{Kind: grant.KindSecret, Source: "large", Target: fmt.Sprint("large", i)})
	}
	settle(p.Pod, mounts...)
	p.put("a", strings.Repeat("3", 1<<20))
	p.hasAfterResync()
}

func TestSecretsCannotExhaustTheAgentsMemory(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	large := map[string][]byte{"a": make([]byte, 1<<20)}
	var mounts []grant.Mount
	for i := range 20 {
		mounts = append(mounts, keysMount(fmt.Sprint("k", i)))
	}
	total := 0
	for i := range 9 {
		pod, limit := p.Pod, "would exceed 16 MiB"
		if i > 0 {
			pod = p.N.RunningPod(fmt.Sprint("other", i))
		}
		if i == 8 {
			limit = "would exceed 128 MiB"
		}
		p.secrets.Put(pod, "keys", large)
		st := settle(pod, mounts...)
		if total += len(st.Mounted); len(st.Mounted) > 16 || !strings.Contains(fmt.Sprint(st.Messages), limit) {
			t.Errorf("%d are mounted: %v", len(st.Mounted), st.Messages)
		}
	}
	if total < 120 || total > 128 {
		t.Errorf("the node has %d", total)
	}
	p.secrets.Put(p.Pod, "keys", large)
	p.Grant(keysMount("again"), keysMount("and-again"))
	p.MustReport(grant.StateReady, []string{"again", "and-again"}, nil)
}

func TestSSHAcceptsAKeyFromASecret(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	file := filepath.Join(t.TempDir(), "key")
	runProgram(t, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", file)
	key, err := os.ReadFile(file)
	must(t, err)
	p.put("key", string(key))
	for name, c := range map[string]struct {
		runAsUser      *int64
		owner          string
		mode           fs.FileMode
		accept, refuse []uint32
	}{
		"the image's user": {accept: []uint32{0, 1}},
		"root":             {runAsUser: new(int64(0)), accept: []uint32{0}, refuse: []uint32{1}},
		"the Pod's user":   {runAsUser: new(int64(1)), accept: []uint32{0, 1}, refuse: []uint32{2}},
		"an owner":         {runAsUser: new(int64(1)), owner: "2:2", accept: []uint32{2}, refuse: []uint32{1}},
		"a mode":           {runAsUser: new(int64(1)), mode: 0o440, accept: []uint32{2}, refuse: []uint32{1}},
	} {
		m := keysMount("k")
		m.Owner, m.FileMode = c.owner, c.mode
		p.N.API.Update(p.UID, func(api *plan.Pod) { api.SecurityContext.RunAsUser = c.runAsUser })
		mustMount(p.Pod)
		mustMount(p.Pod, m)
		p.put("key", string(key), "version", name) // an update keeps the permissions
		must(t, p.N.Agent.Resync(t.Context()))
		for _, uid := range slices.Concat(c.accept, c.refuse) {
			if out, err := loadKey(t, filepath.Join(p.VolumePath(), "k"), uid); (err == nil) != slices.Contains(c.accept, uid) {
				t.Errorf("%s: as user %d: %v: %s", name, uid, err, out)
			}
		}
	}
}

// loadKey loads dir/key with the checks of ssh. It passes dir as a descriptor, because only root may enter its parents.
func loadKey(t *testing.T, dir string, uid uint32) ([]byte, error) {
	opened, err := os.Open(dir)
	must(t, err)
	defer opened.Close()
	cmd := exec.CommandContext(t.Context(), "ssh-keygen", "-y", "-f", "/proc/self/fd/3/key")
	cmd.Dir, cmd.ExtraFiles, cmd.SysProcAttr = "/", []*os.File{opened}, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: groupID}}
	return cmd.CombinedOutput()
}
