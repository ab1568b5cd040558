package plan_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/plan"
)

func policy() plan.Policy {
	return plan.Policy{
		Node: "n", MaxPerPod: 4, MaxPerNode: 6, VolumeName: "gw", SandboxedRuntimes: []string{"kata"},
		EnabledKinds: map[grant.Kind]bool{grant.KindPlain: true, grant.KindHome: true, grant.KindSharedFolder: true},
	}
}

func set(mounts ...grant.Mount) grant.Set {
	s := grant.Set{Hash: "h"}
	for _, m := range mounts {
		if m.Mode == "" {
			m.Mode = grant.ReadWrite
		}
		s.Mounts = append(s.Mounts, m)
	}
	return s
}

func actualMount(p plan.Plan, sound bool) []plan.ActualMount {
	var out []plan.ActualMount
	for _, m := range p.Mounts {
		out = append(out, plan.ActualMount{Target: m.Target(), Identity: m.Identity(), Mounted: sound})
	}
	return out
}

func targets(mounts []plan.Mount) []string {
	var out []string
	for _, m := range mounts {
		out = append(out, m.Target())
	}
	return out
}

func TestEveryKindIsServedOrRefusedByItsDelivery(t *testing.T) {
	for _, k := range grant.Kinds() {
		p := plan.Build(set(grant.Mount{Kind: k.Kind, Source: "s", Target: "t"}), policy())
		switch {
		case policy().EnabledKinds[k.Kind]:
			if len(p.Mounts) != 1 || p.Mounts[0].Identity().Delivery() != k.Delivery || p.Mounts[0].CreatesSource() != k.CreatesSource {
				t.Errorf("%q: %+v", k.Kind, p)
			}
		case k.Delivery == grant.DeliveryProcess:
			wantRefused(t, p, grant.CodeProcessUnsupported)
		default:
			wantRefused(t, p, grant.CodeUnsupportedKind)
		}
	}
	wantRefused(t, plan.Build(set(grant.Mount{Kind: "smb", Source: "s", Target: "t"}), policy()), grant.CodeUnsupportedKind)
}

func TestTheRefusalOfADisabledKindExplainsHowToEnableIt(t *testing.T) {
	readers := policy()
	readers.Credentials = true
	for name, c := range map[string]struct {
		mount grant.Mount
		pol   plan.Policy
		want  string
	}{
		"nfs":                        {grant.Mount{Kind: grant.KindNFS}, policy(), "Helm value kinds.nfs.enabled=true"},
		"git":                        {grant.Mount{Kind: grant.KindGit}, policy(), "Helm value kinds.git.enabled=true"},
		"git with a Secret":          {grant.Mount{Kind: grant.KindGit, Secret: "x"}, policy(), "Helm value kinds.git.enabled=true,credentials=true"},
		"a bucket":                   {grant.Mount{Kind: grant.KindBucket}, policy(), "Helm value kinds.bucket.enabled=true,credentials=true"},
		"a bucket, with credentials": {grant.Mount{Kind: grant.KindBucket, Secret: "x"}, readers, "Helm value kinds.bucket.enabled=true"},
		"a folder of the claim":      {grant.Mount{Kind: grant.KindPlain}, policy(), "Helm value sharedVolume.claimName=CLAIM"},
		"a Secret":                   {grant.Mount{Kind: grant.KindHome, Secret: "x"}, policy(), "Helm value credentials=true"},
	} {
		c.mount.Source, c.mount.Target = "s", "t"
		c.pol.EnabledKinds = map[grant.Kind]bool{grant.KindHome: true}
		p := plan.Build(set(c.mount), c.pol)
		if len(p.Refused) != 1 || !strings.HasSuffix(p.Refused[0].Message, c.want) {
			t.Errorf("%s: %+v, want %q", name, p.Refused, c.want)
		}
	}
}

func TestWithoutAStoreAWorkspaceAndASnapshotAreRefusedWithTheValuesToSet(t *testing.T) {
	const id = "@4f6c1e0a-6d53-4b7e-9a55-0c1d2e3f4a5b"
	plain := grant.Mount{Kind: grant.KindEmpty, Target: "t", Mode: grant.CopyOnWrite}
	workspace, ofSnapshot := plain, plain
	workspace.Workspace = "app" + id
	ofSnapshot.Snapshot = "deps" + id
	pol := plan.Policy{LacksStore: true, EnabledKinds: map[grant.Kind]bool{grant.KindEmpty: true}}
	if p := plan.Build(set(plain), pol); len(p.Mounts) != 1 {
		t.Errorf("a copy needs no store: %+v", p)
	}
	for _, m := range []grant.Mount{workspace, ofSnapshot} {
		for want, pol := range map[string]plan.Policy{
			"Helm value store.url or sharedVolume.claimName":                               pol,
			"Helm value copyOnWrite.enabled=true, and store.url or sharedVolume.claimName": {LacksStore: true},
		} {
			p := plan.Build(set(m), pol)
			wantRefused(t, p, grant.CodeUnsupportedKind)
			if !strings.HasSuffix(p.Refused[0].Message, want) {
				t.Errorf("%+v, want %q", p.Refused, want)
			}
		}
	}
}

func wantRefused(t *testing.T, p plan.Plan, code grant.Code) {
	t.Helper()
	if len(p.Mounts) != 0 || len(p.Refused) != 1 || p.Refused[0].Code != code || p.Refused[0].Key != "t" {
		t.Errorf("got %+v, want %s", p, code)
	}
}

func TestASecretIsRefusedOnAnAgentThatMayNotReadSecretsAndOnlyAfterTheKind(t *testing.T) {
	m := grant.Mount{Kind: grant.KindHome, Source: "s", Target: "t", Secret: "x"}
	wantRefused(t, plan.Build(set(m), policy()), grant.CodeSecretRefused)
	m.Kind = grant.KindBucket
	wantRefused(t, plan.Build(set(m), policy()), grant.CodeProcessUnsupported)
	pol := policy()
	pol.Credentials = true
	m.Kind = grant.KindHome
	if p := plan.Build(set(m), pol); len(p.Mounts) != 1 {
		t.Errorf("with credentials: %+v", p)
	}
}

func TestAGitMountIsReadOnlyRegardlessOfTheMode(t *testing.T) {
	pol := policy()
	pol.EnabledKinds[grant.KindGit] = true
	p := plan.Build(set(grant.Mount{Kind: grant.KindGit, Source: "s", Target: "t", Mode: grant.ReadWrite}), pol)
	if !p.Mounts[0].ReadOnly() {
		t.Error("it is writable")
	}
}

func TestAnyChangeOfIdentityRemountsAGrant(t *testing.T) {
	base := grant.Mount{Kind: grant.KindHome, Source: "a", Target: "t", Mode: grant.ReadWrite, AllowExec: true}
	was := actualMount(plan.Build(set(base), policy()), true)
	if s := plan.Diff(was, plan.Build(set(base), policy())); len(s.Revoke)+len(s.Grant) != 0 || len(s.Keep) != 1 {
		t.Fatalf("the same set: %+v", s)
	}
	uid := base
	uid.UID = "other"
	if s := plan.Diff(was, plan.Build(set(uid), policy())); len(s.Keep) != 1 {
		t.Errorf("the uid is no part of it: %+v", s)
	}
	for name, change := range map[string]func(m *grant.Mount){
		"kind":       func(m *grant.Mount) { m.Kind = grant.KindPlain },
		"source":     func(m *grant.Mount) { m.Source = "b" },
		"mode":       func(m *grant.Mount) { m.Mode = grant.ReadOnly },
		"allow_exec": func(m *grant.Mount) { m.AllowExec = false },
		"revision":   func(m *grant.Mount) { m.Revision = "r" },
	} {
		m := base
		change(&m)
		s := plan.Diff(was, plan.Build(set(m), policy()))
		if !slices.Equal(s.Revoke, []string{"t"}) || !slices.Equal(targets(s.Grant), []string{"t"}) || len(s.Keep) != 0 {
			t.Errorf("another %s: %+v", name, s)
		}
	}
}

func TestAMountIsRevokedEvenIfItsNewEntryIsRefused(t *testing.T) {
	was := actualMount(plan.Build(set(grant.Mount{Source: "a", Target: "t"}, grant.Mount{Source: "b", Target: "u"}), policy()), true)
	refused := grant.Set{Hash: "h", Refused: []grant.Refusal{{Key: "t", Code: grant.CodeInvalidGrant}}}
	s := plan.Diff(was, plan.Build(refused, policy()))
	if !slices.Equal(s.Revoke, []string{"t", "u"}) {
		t.Errorf("revoked %v", s.Revoke)
	}
}

func TestAnUnreadableAnnotationKeepsExistingMountsAndGrantsNothing(t *testing.T) {
	was := actualMount(plan.Build(set(grant.Mount{Source: "a", Target: "t"}), policy()), true)
	p := plan.Build(grant.Set{Invalid: &grant.Refusal{Key: grant.WholeSet, Code: grant.CodeInvalidGrant}}, policy())
	if s := plan.Diff(was, p); len(s.Revoke)+len(s.Grant) != 0 {
		t.Errorf("%+v", s)
	}
	// What was on its way out, or never completely made, goes all the same.
	if s := plan.Diff(actualMount(plan.Build(set(grant.Mount{Source: "a", Target: "t"}), policy()), false), p); len(s.Revoke) != 1 {
		t.Errorf("unsound: %+v", s)
	}
}

func TestAnInterruptedGrantIsRevokedBeforeItIsMountedAgain(t *testing.T) {
	p := plan.Build(set(grant.Mount{Source: "a", Target: "t"}), policy())
	s := plan.Diff(actualMount(p, false), p)
	if !slices.Equal(s.Revoke, []string{"t"}) || !slices.Equal(targets(s.Grant), []string{"t"}) {
		t.Errorf("%+v", s)
	}
}

func TestLimitsRefuseTheNewSetAndNeverTheRevocation(t *testing.T) {
	many := func(n int) plan.Plan {
		var mounts []grant.Mount
		for i := range n {
			mounts = append(mounts, grant.Mount{Source: "s", Target: "t" + strconv.Itoa(i)})
		}
		return plan.Build(set(mounts...), policy())
	}
	was := actualMount(plan.Build(set(grant.Mount{Source: "a", Target: "old"}), policy()), true)
	over := many(5)
	s := plan.Diff(was, over)
	if r := over.CheckLimits(s, 0, 0, policy()); r == nil || r.Code != grant.CodeTooManyMounts || r.Key != grant.WholeSet {
		t.Errorf("5 of 4 in the Pod: %+v", r)
	}
	if !slices.Equal(s.Revoke, []string{"old"}) {
		t.Errorf("revoked %v although capped", s.Revoke)
	}
	within := many(4)
	s = plan.Diff(nil, within)
	if r := within.CheckLimits(s, 0, 2, policy()); r != nil {
		t.Errorf("4 + 2 of 6 on the node: %+v", r)
	}
	if r := within.CheckLimits(s, 0, 3, policy()); r == nil {
		t.Error("4 + 3 of 6 on the node are let in")
	}
	if r := over.CheckLimits(plan.Diff(actualMount(over, true), over), 0, 9, policy()); r != nil {
		t.Errorf("a set that is already mounted is refused: %+v", r)
	}
}

func TestAPodMayHaveEightBridges(t *testing.T) {
	pol := plan.Policy{MaxPerPod: 32, MaxPerNode: 32, EnabledKinds: map[grant.Kind]bool{grant.KindBridge: true}}
	var mounts []grant.Mount
	for _, target := range "abcdefghi" {
		mounts = append(mounts, grant.Mount{Kind: grant.KindBridge, Source: "bridge", Target: string(target)})
		p := plan.Build(set(mounts...), pol)
		if r := p.CheckLimits(plan.Diff(nil, p), 0, 0, pol); (r != nil) != (len(mounts) > 8) {
			t.Errorf("%d bridges: %+v", len(mounts), r)
		}
	}
}

func TestAnUnsupportedPodHasAReason(t *testing.T) {
	good := plan.Pod{HostUsers: true, Volume: &plan.Volume{Memory: true}, VolumeMounts: []plan.VolumeMount{{Container: "c", HostToContainer: true}}}
	if reason := good.Unsupported(policy()); reason != "" {
		t.Fatalf("a good Pod: %s", reason)
	}
	sidecar := good
	sidecar.VolumeMounts = append(slices.Clone(good.VolumeMounts), plan.VolumeMount{Container: "s", Init: true, HostToContainer: true})
	if reason := sidecar.Unsupported(policy()); reason != "" {
		t.Errorf("with an init container: %s", reason)
	}
	reasons := map[string]string{}
	for name, spoil := range map[string]func(p *plan.Pod, pol *plan.Policy){
		"mirror":                           func(p *plan.Pod, _ *plan.Policy) { p.Mirror = true },
		"no volume":                        func(p *plan.Pod, _ *plan.Policy) { p.Volume = nil },
		"disk":                             func(p *plan.Pod, _ *plan.Policy) { p.Volume = &plan.Volume{} },
		"gVisor":                           func(p *plan.Pod, _ *plan.Policy) { p.Volume = &plan.Volume{Memory: true, KeptByGVisor: true} },
		"user namespace, without readOnly": func(p *plan.Pod, _ *plan.Policy) { p.HostUsers = false },
		"runtime":                          func(p *plan.Pod, _ *plan.Policy) { p.RuntimeClass = "kata-qemu" },
		"subPath": func(p *plan.Pod, _ *plan.Policy) {
			p.VolumeMounts = []plan.VolumeMount{{Container: "c", SubPath: true, HostToContainer: true}}
		},
		"propagation": func(p *plan.Pod, _ *plan.Policy) { p.VolumeMounts = []plan.VolumeMount{{Container: "c"}} },
		"second": func(p *plan.Pod, _ *plan.Policy) {
			p.VolumeMounts = append(slices.Clone(p.VolumeMounts), plan.VolumeMount{Container: "d"})
		},
		"no container": func(p *plan.Pod, _ *plan.Policy) { p.VolumeMounts = nil },
		"init only": func(p *plan.Pod, _ *plan.Policy) {
			p.VolumeMounts = []plan.VolumeMount{{Init: true, HostToContainer: true}}
		},
	} {
		p, pol := good, policy()
		spoil(&p, &pol)
		reason := p.Unsupported(pol)
		if reason == "" {
			t.Errorf("%s: supported", name)
		}
		reasons[reason] = name
	}
	if len(reasons) < 9 {
		t.Errorf("different faults share a reason: %v", reasons)
	}
}
