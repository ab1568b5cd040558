package snapshots

import (
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

func accessIsChecked(f *fixture) {
	const denied = string(grant.CodePolicyDenied)
	f.must(f.api.Create(f.Context(), &v1alpha1.MountPolicy{
		ObjectMeta: metav1.ObjectMeta{Name: "red"},
		Spec:       v1alpha1.MountPolicySpec{NamespaceSelector: metav1.LabelSelector{MatchLabels: map[string]string{"team": "red"}}},
	}))
	expect := func(spec v1alpha1.MountSnapshotSpec, reason, text string) {
		f.Helper()
		spec.Pod, spec.Target = f.pod.Name, "scratch"
		s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, GenerateName: "snapshot-"}, Spec: spec}
		f.must(f.api.Create(f.Context(), s))
		if f.expect(s, reason, text); reason != waiting {
			f.expectNothingLeft(s)
		}
	}
	by := func(groups ...string) v1alpha1.MountSnapshotSpec {
		return v1alpha1.MountSnapshotSpec{Access: v1alpha1.Access{Author: &v1alpha1.Author{Name: "ada", Groups: groups}}, PodUID: f.pod.UID}
	}
	expect(v1alpha1.MountSnapshotSpec{Access: v1alpha1.Access{Policy: "absent"}}, denied, "absent does not exist")
	expect(v1alpha1.MountSnapshotSpec{Access: v1alpha1.Access{Policy: "red"}}, denied, "does not select the namespace")
	expect(v1alpha1.MountSnapshotSpec{PodUID: "earlier"}, failed, "spec.podUID")
	expect(by(), denied, "ada may not use")
	expect(by("system:masters"), waiting, "waiting for the agent")
	if log := f.audit.String(); strings.Count(log, denied) != 3 || !strings.Contains(log, "policy=default user=ada") {
		f.Errorf("the audit log is %s", log)
	}
}
