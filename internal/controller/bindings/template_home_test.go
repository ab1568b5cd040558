package bindings

import (
	"slices"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/soak"
)

func TestOnlyTheHomeOfAWorkdirCountsAsNoObject(t *testing.T) {
	ada := v1alpha1.Access{Policy: "assistants", User: "ada"}
	for name, isCounted := range map[string]bool{v1alpha1.HomeName(ada, "app"): false, v1alpha1.HomeName(ada, "other"): true} {
		for _, writer := range []string{"", "1"} {
			cached, err := compactWorkspace(&v1alpha1.Workspace{
				ObjectMeta: metav1.ObjectMeta{Name: name},
				Spec:       v1alpha1.WorkspaceSpec{Access: ada, HomeOf: "app"}, Status: v1alpha1.WorkspaceStatus{Writer: writer},
			})
			if err != nil {
				t.Fatal(err)
			}
			if keys := ownerKeys(cached.(client.Object)); (len(keys) > 0) != isCounted {
				t.Errorf("%s with the writer %q has the keys %v", name, writer, keys)
			}
		}
	}
}

//soak:also workspaces
func TestAPodKeepsTheHomeOfItsWakeUnlessAnotherMountIsThere(t *testing.T) {
	random := soak.Rand(t)
	workdir := v1alpha1.Mount{Target: "app", Workspace: &v1alpha1.WorkspaceSource{Name: "app"}}
	spec := &v1alpha1.SandboxSpec{Workdir: "app"}
	o := &v1alpha1.MountBinding{Spec: v1alpha1.MountBindingSpec{Sandbox: spec}}
	var wasKeptAtWake bool
	for range 200 {
		spec.IdleTimeoutSeconds, spec.Home.Disabled = random.Int32N(3), random.IntN(3) == 0
		o.Spec.Mounts = []v1alpha1.Mount{workdir}
		hasOwn := random.IntN(3) == 0
		if hasOwn {
			o.Spec.Mounts = append(o.Spec.Mounts, v1alpha1.Mount{Target: v1alpha1.HomeTarget, Empty: &v1alpha1.EmptySource{}})
		}
		if random.IntN(4) == 0 {
			spec.WakeRequest++
			wasKeptAtWake = spec.IdleTimeoutSeconds > 0 && !spec.Home.Disabled
		}
		cached := o.DeepCopy()
		cached.AddHome()
		cached.AddHome() // a transform can get its own result
		homes := slices.DeleteFunc(slices.Clone(cached.Spec.Mounts), func(m v1alpha1.Mount) bool { return !m.KeepsHome() })
		if isKept := wasKeptAtWake && !hasOwn; len(homes) > 1 || (len(homes) == 1) != isKept {
			t.Fatalf("%+v with the status %+v has the mounts %+v", spec, o.Status.Sandbox, cached.Spec.Mounts)
		}
		o.Status.Sandbox.Home, _ = cached.KeptHome()
		o.Status.Sandbox.WakeRequest = spec.WakeRequest
	}
}
