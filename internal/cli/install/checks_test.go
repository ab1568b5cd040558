package install

import (
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify"
)

func TestAClaimMustBeMountableOnEveryNode(t *testing.T) {
	claim := func(phase corev1.PersistentVolumeClaimPhase, modes ...corev1.PersistentVolumeAccessMode) *corev1.PersistentVolumeClaim {
		c := &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Name: "homes", Namespace: "n"}}
		c.Spec.AccessModes, c.Status.Phase = modes, phase
		return c
	}
	going := claim(corev1.ClaimBound, corev1.ReadWriteMany)
	going.DeletionTimestamp = &metav1.Time{Time: time.Unix(1, 0)}
	for name, test := range map[string]struct {
		claim *corev1.PersistentVolumeClaim
		nodes int
		want  verify.Status
	}{
		"bound, for many":              {claim(corev1.ClaimBound, corev1.ReadWriteMany), 5, verify.OK},
		"for many among others":        {claim(corev1.ClaimBound, corev1.ReadWriteOnce, corev1.ReadWriteMany), 5, verify.OK},
		"for one node, of one":         {claim(corev1.ClaimBound, corev1.ReadWriteOnce), 1, verify.Warn},
		"for one node, of two":         {claim(corev1.ClaimBound, corev1.ReadWriteOnce), 2, verify.Fail},
		"for one Pod":                  {claim(corev1.ClaimBound, corev1.ReadWriteOncePod), 1, verify.Fail},
		"read-only":                    {claim(corev1.ClaimBound, corev1.ReadOnlyMany), 1, verify.Fail},
		"lost":                         {claim(corev1.ClaimLost, corev1.ReadWriteMany), 5, verify.Fail},
		"not bound yet":                {claim(corev1.ClaimPending, corev1.ReadWriteMany), 5, verify.OK},
		"not bound and for one of two": {claim(corev1.ClaimPending, corev1.ReadWriteOnce), 2, verify.Fail},
		"being deleted":                {going, 5, verify.Fail},
	} {
		if got := checkClaim(test.claim, test.nodes); got.Status != test.want || got.Status != verify.OK && got.Hint == "" {
			t.Errorf("%s: %+v, want %s and what to do", name, got, test.want)
		}
	}
}

func TestTheOperatorIsNamedByNamespaceAndDeployment(t *testing.T) {
	for text, want := range map[string]Operator{
		"a/b":   {"a", "b", ""},
		"a/b/c": {"a", "b", "c"},
	} {
		if got, err := ParseOperator(text); err != nil || got != want {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "a", "a/", "/b", "a/b/", "a/b/c/d", "A/b", "a b/c", "a/deploy_ment"} {
		if got, err := ParseOperator(text); !isUsage(err) {
			t.Errorf("%q: %+v, %v, want an error of usage", text, got, err)
		}
	}
}

func TestTheOperatorsContainerIsTheOnlyOneOrTheOneThatHasTheVariable(t *testing.T) {
	c := func(name string, env ...string) corev1.Container {
		out := corev1.Container{Name: name}
		for _, e := range env {
			out.Env = append(out.Env, corev1.EnvVar{Name: e})
		}
		return out
	}
	o := Operator{Namespace: "n", Name: "d"}
	for name, test := range map[string]struct {
		all   []corev1.Container
		asked string
		want  string
	}{
		"the only one":      {[]corev1.Container{c("a")}, "", "a"},
		"the one with it":   {[]corev1.Container{c("a"), c("b", "X", gatewayVariable)}, "", "b"},
		"the one asked for": {[]corev1.Container{c("a"), c("b", gatewayVariable)}, "a", "a"},
		"two of them":       {[]corev1.Container{c("a"), c("b")}, "", ""},
		"none of that name": {[]corev1.Container{c("a")}, "z", ""},
	} {
		o.Container = test.asked
		got, err := chooseContainer(test.all, o)
		if got != test.want || (err != nil) != (test.want == "") {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

func TestAPodHasMountsWhenItsStatusListsSomeOrIsPending(t *testing.T) {
	names := grant.NamesFor("")
	set := `{"hash":"h1","mounts":[{"uid":"u","kind":"files","source":"home/users/u","target":"ada","mode":"rw","allow_exec":true}]}`
	stands := `{"failed":{},"hash":"h1","mounted":["ada"],"state":"ready"}`
	nothing := `{"failed":{"ada":"NODE_MOUNT_GATEWAY_MOUNT_FAILED"},"hash":"h1","mounted":[],"state":"failed"}`
	for name, test := range map[string]struct {
		mounts, ready, node string
		phase               corev1.PodPhase
		want                bool
	}{
		"no grant":                  {"", "", "n", corev1.PodRunning, false},
		"mounted":                   {set, stands, "n", corev1.PodRunning, true},
		"revoked and not answered":  {"", stands, "n", corev1.PodRunning, true},
		"granted and not answered":  {set, "", "n", corev1.PodRunning, true},
		"granted on no node":        {set, "", "", corev1.PodPending, false},
		"refused":                   {set, nothing, "n", corev1.PodRunning, false},
		"answered for another set":  {set, strings.Replace(nothing, "h1", "h0", 1), "n", corev1.PodRunning, true},
		"an answer nobody can read": {"", "???", "n", corev1.PodRunning, true},
		"ended":                     {set, stands, "n", corev1.PodSucceeded, false},
		"an empty set":              {`{"hash":"","mounts":[]}`, "", "n", corev1.PodRunning, false},
	} {
		p := &corev1.Pod{Spec: corev1.PodSpec{NodeName: test.node}, Status: corev1.PodStatus{Phase: test.phase}}
		p.Annotations = map[string]string{}
		if test.mounts != "" {
			p.Annotations[names.Mounts] = test.mounts
		}
		if test.ready != "" {
			p.Annotations[names.Ready] = test.ready
		}
		if got := hasMounts(p, names); got != test.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
