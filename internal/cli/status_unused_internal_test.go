package cli

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
)

func TestAPodNeedsItsAgentWhileItHasOrAwaitsMounts(t *testing.T) {
	const home = `{"hash":"aa","mounts":[{"source":"users/ada","target":"home"}]}`
	hash := grant.Decode(home).Hash
	mounted := grant.Status{Hash: hash, State: grant.StateReady, Mounted: []string{"home"}}.Encode()
	refused := grant.Status{Hash: hash, State: grant.StateFailed, Failed: map[string]grant.Code{"home": grant.CodeInvalidGrant}}
	outdated := refused
	outdated.Hash = "bb"
	volume := func(driver string) func(*corev1.Pod) {
		return func(p *corev1.Pod) {
			p.Spec.Volumes = []corev1.Volume{{VolumeSource: corev1.VolumeSource{CSI: &corev1.CSIVolumeSource{Driver: driver}}}}
		}
	}
	for name, c := range map[string]struct {
		grant, status string
		change        func(*corev1.Pod)
		want          bool
	}{
		"no grant":                   {},
		"mounted":                    {grant: home, status: mounted, want: true},
		"not reported yet":           {grant: home, want: true},
		"refused":                    {grant: home, status: refused.Encode()},
		"an earlier grant refused":   {grant: home, status: outdated.Encode(), want: true},
		"revoked, and still mounted": {status: mounted, want: true},
		"revoked":                    {status: grant.Status{State: grant.StateReady}.Encode()},
		"an unmounted copy":          {status: grant.Status{State: grant.StateReady, Copies: []grant.Copy{{ID: "1", Target: "app"}}}.Encode(), want: true},
		"an unreadable status":       {status: "{", want: true},
		"unscheduled":                {grant: home, change: func(p *corev1.Pod) { p.Spec.NodeName = "" }},
		"succeeded":                  {grant: home, status: mounted, change: func(p *corev1.Pod) { p.Status.Phase = corev1.PodSucceeded }},
		"failed":                     {grant: home, status: mounted, change: func(p *corev1.Pod) { p.Status.Phase = corev1.PodFailed }},
		"an inline volume":           {change: volume("local.csi.datalayer.io"), want: true},
		"another driver's volume":    {change: volume("csi.example.org")},
	} {
		names, p := grant.NamesFor(""), &corev1.Pod{Spec: corev1.PodSpec{NodeName: "node-1"}}
		p.Annotations = map[string]string{names.Mounts: c.grant}
		if c.status != "" {
			p.Annotations[names.Ready] = c.status
		}
		if c.change != nil {
			c.change(p)
		}
		if got := needsAgent(p, names); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
