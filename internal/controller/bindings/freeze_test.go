package bindings

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"
)

// Freezing is timed by context deadlines, so these tests use synctest's clock.

// leaseHolders returns the sorted holders of all Leases.
func (f *fixture) leaseHolders() (holders []string) {
	f.Helper()
	var list coordinationv1.LeaseList
	f.must(f.api.List(f.Context(), &list))
	for _, lease := range list.Items {
		holders = append(holders, *lease.Spec.HolderIdentity)
	}
	slices.Sort(holders)
	return holders
}

func TestAStarvedRevocationFreezesThePodUntilItIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		pod := f.createPod("pod")
		o := f.createObject("o", byName(pod), home("home"))
		f.expectGrant(pod, "home")
		f.restart(interceptor.Funcs{Patch: func(ctx context.Context, c client.WithWatch, o client.Object, patch client.Patch, options ...client.PatchOption) error {
			if !slices.Contains(f.leaseHolders(), namespace+"/pod") {
				<-ctx.Done()
				return ctx.Err()
			}
			return c.Patch(ctx, o, patch, options...)
		}})
		f.delete(o)
		start := time.Now()
		f.expectGrant(pod)
		if elapsed := time.Since(start); elapsed != starvedAfter {
			t.Errorf("the revocation took %s", elapsed)
		}
		if holders := f.leaseHolders(); len(holders) > 0 {
			t.Errorf("still frozen: %q", holders)
		}
	})
}

func TestAPodIsUnfrozenIfTheRevocationStillFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		err := f.grants.writeOrFreeze(t.Context(), f.createPod("pod"), func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if holders := f.leaseHolders(); !errors.Is(err, context.DeadlineExceeded) || len(holders) > 0 {
			t.Errorf("the error is %v, and %q are frozen", err, holders)
		}
	})
}

func TestStaleFreezeLeasesAreDeletedAtStartupDespiteErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		frozen := map[string]string{frozenLabel: "true"}
		for _, m := range []metav1.ObjectMeta{
			{Namespace: releaseNamespace, Name: "stale", Labels: frozen},
			{Namespace: releaseNamespace, Name: "leader-election"},
			{Namespace: "another-release", Name: "another-release", Labels: frozen},
		} {
			f.must(f.api.Create(t.Context(), &coordinationv1.Lease{ObjectMeta: m, Spec: coordinationv1.LeaseSpec{HolderIdentity: &m.Name}}))
		}
		failures := 2
		f.restart(interceptor.Funcs{DeleteAllOf: func(ctx context.Context, c client.WithWatch, o client.Object, options ...client.DeleteAllOfOption) error {
			if failures--; failures >= 0 {
				return errors.New("the API server is down")
			}
			return c.DeleteAllOf(ctx, o, options...)
		}})
		f.must(f.grants.unfreezeAll(t.Context()))
		if got, want := f.leaseHolders(), []string{"another-release", "leader-election"}; !slices.Equal(got, want) {
			t.Errorf("the Leases are %q, want %q", got, want)
		}
	})
}
