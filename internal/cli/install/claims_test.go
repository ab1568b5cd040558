package install_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/test/apiserver"
)

func testExtraClaims(t *testing.T, _ *apiserver.Server, p *testEnv) {
	ctx := t.Context()
	p.request.Operator = nil
	p.request.Verify = func(context.Context, install.Serving) ([]install.Row, error) {
		return []install.Row{{Check: verify.CapacityCheck, Status: verify.Fail}}, nil
	}
	apply := func(claims map[string]any) (install.Report, error) {
		p.request.Values["nodeMountGateway"].(map[string]any)["extraClaims"] = claims
		return p.cluster.Install(ctx, p.request)
	}
	if report, err := apply(map[string]any{"shard-2": "homes-2"}); !errors.Is(err, verify.ErrFailed) || report.Change != "" {
		t.Fatalf("a missing claim passed the preflight: %v, %+v", err, report)
	}
	p.request.SkipPreflight = true
	if report, err := apply(map[string]any{"shard-2": "homes-2", "shard-3": "homes-3"}); err != nil || report.Checks[0].Status != verify.Warn {
		t.Fatalf("with a full claim: %v, %+v", err, report)
	}
	granted, err := grant.Encode([]grant.Mount{{Source: "shard-2/users/ada", Target: "ada"}, {Source: "home/users/bob", Target: "bob"}})
	must(t, err)
	_, err = p.api.CoreV1().Pods(p.namespace).Create(ctx, &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: "sandbox", Annotations: map[string]string{grant.NamesFor("").Mounts: granted}},
		Spec:       corev1.PodSpec{NodeName: "one", Containers: []corev1.Container{{Name: "c", Image: "i"}}},
	}, metav1.CreateOptions{})
	must(t, err)
	for _, change := range []map[string]any{{"shard-2": nil}, {"shard-2": "other"}, {"home": "other"}} {
		if _, err := apply(change); !errors.Is(err, install.ErrInUse) || !strings.Contains(err.Error(), p.namespace+"/sandbox") {
			t.Errorf("%v: %v", change, err)
		}
	}
	if _, err := apply(map[string]any{"shard-3": nil, "shard-4": "homes-4"}); err != nil {
		t.Fatalf("names that no grant uses: %v", err)
	}
	set, err := p.api.AppsV1().DaemonSets(p.namespace).Get(ctx, p.namespace, metav1.GetOptions{})
	must(t, err)
	var claims []string
	for _, v := range set.Spec.Template.Spec.Volumes {
		if v.PersistentVolumeClaim != nil {
			claims = append(claims, v.PersistentVolumeClaim.ClaimName)
		}
	}
	if got := strings.Join(claims, " "); got != "homes homes-2 homes-4" {
		t.Errorf("the agents mount %s", got)
	}
}
