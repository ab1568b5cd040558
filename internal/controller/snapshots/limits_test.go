package snapshots

import (
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

func storedBytesAreLimited(f *fixture) {
	p := policy.Default()
	p.Name, p.Spec.Limits = "stored", &v1alpha1.Totals{Stored: new(resource.MustParse("100Mi"))}
	p.Spec.Allow = nil // a snapshot of a Pod's copy needs no rule
	f.must(f.api.Create(f.Context(), p))
	ada := v1alpha1.Access{Policy: p.Name, User: "limited"}
	f.mount(scratch(ada.UserID()), "1")
	expectRequest := func(s *v1alpha1.MountSnapshot, maxBytes int64) {
		f.Helper()
		if f.expect(s, v1alpha1.ReasonInProgress, "waiting for the agent"); f.request(s).MaxBytes != maxBytes {
			f.Fatalf("the request is %+v, want at most %d bytes", f.request(s), maxBytes)
		}
	}
	store := func(s *v1alpha1.MountSnapshot, bytes int64) {
		f.Helper()
		report := stored()
		report.Total = bytes
		f.report(s, report)
		f.expect(s, v1alpha1.ReasonStored, "")
	}
	first := f.create(v1alpha1.MountSnapshotSpec{Access: ada, Pod: v1alpha1.PodRef{Name: f.pod.Name}, Target: "scratch", TTLSeconds: 3600})
	second, third := f.createAs(ada), f.createAs(ada)
	expectRequest(first, 100<<20)
	f.expect(second, v1alpha1.ReasonInProgress, "another snapshot of this user")
	store(first, 60<<20)
	expectRequest(second, 40<<20)
	f.report(second, grant.SnapshotStatus{Code: grant.CodeLimitExceeded})
	f.expect(second, v1alpha1.ReasonLimitExceeded, "limited uses 60Mi of the 100Mi that limits.stored")
	expectRequest(third, 40<<20)
	store(third, 40<<20)
	f.expect(f.createAs(ada), v1alpha1.ReasonLimitExceeded, "uses 100Mi of the 100Mi")

	// A snapshot whose TTL is over lingers until the next sweep.
	f.clock.Step(2 * time.Hour)
	f.must(f.api.Delete(f.Context(), first))
	last := f.createAs(ada)
	r := f.reconciler()
	for range 3 {
		_, err := r.Reconcile(f.Context(), ctrl.Request{NamespacedName: client.ObjectKeyFromObject(last)})
		f.must(err)
	}
	if !f.hasDir(first) || f.isRequested(last) {
		f.Fatal("the next snapshot does not wait for the purge")
	}
	f.must(f.sweep())
	expectRequest(last, 60<<20)
}
