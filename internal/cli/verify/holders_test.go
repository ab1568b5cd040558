package verify_test

import (
	"errors"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

const holders = "Holders of volumes and images"

func controllerAccount() verify.Account {
	return verify.Account{Namespace: agentNamespace, Name: verifytest.ControllerDeployment().Name}
}

// enableImages adds a running holder of an image, and all that it needs.
func enableImages(f *verify.Facts) {
	agent := &f.DaemonSets.Value[0].Spec.Template.Spec.Containers[0]
	agent.Env = append(agent.Env, corev1.EnvVar{Name: "DATALAYER_NODE_MOUNT_GATEWAY_IMAGES", Value: "true"})
	f.Controllers.Value[0].Spec.Template.Spec.Containers[0].Args = []string{"--kinds=files,image"}
	for resource, verbs := range map[string][]string{"pods": {"create", "delete"}, "events": {"list", "watch"}, "limitranges": {"list"}} {
		for _, verb := range verbs {
			may(controllerAccount(), verb, resource, "", runtimes, true)(f)
		}
	}
	may(controllerAccount(), "get", "nodes", "", "", true)(f)
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	f.Holders = verify.HolderFacts{
		Time: now,
		Pods: verify.Fetched[[]corev1.Pod]{Value: []corev1.Pod{{
			ObjectMeta: metav1.ObjectMeta{Namespace: runtimes, Name: holder.NamePrefix + "a", CreationTimestamp: metav1.NewTime(now.Add(-24 * time.Hour))},
			Spec:       corev1.PodSpec{NodeName: "one"}, Status: corev1.PodStatus{Phase: corev1.PodRunning},
		}}},
		DryRuns: []verify.HolderDryRun{{Namespace: runtimes, Forged: errors.New("Pods named node-mounts-holder-* are reserved for the controller")}},
	}
}

func holderCases() map[string]testCase {
	deleted := func(ago time.Duration) func(*verify.Facts) {
		return func(f *verify.Facts) {
			p := &f.Holders.Pods.Value[0]
			p.DeletionTimestamp, p.DeletionGracePeriodSeconds = new(metav1.NewTime(f.Holders.Time.Add(1000*time.Hour-ago))), new(int64(1000*3600))
		}
	}
	inUse := func(f *verify.Facts) {
		f.Responses.Value[0].View.Pods = []nodeview.Pod{{Namespace: runtimes, Name: "ada", Mounts: []nodeview.Mount{{Holder: holder.NamePrefix + "a"}}}}
	}
	unschedulable := func(f *verify.Facts) {
		f.Holders.Pods.Value[0].Status = corev1.PodStatus{Phase: corev1.PodPending, Conditions: []corev1.PodCondition{{Type: corev1.PodScheduled, Message: "Too many pods"}}}
	}
	pullFails := func(f *verify.Facts) {
		problems := holder.Problems{"image/tools": {Code: grant.CodePullFailed, Message: "not found"}}
		f.Pods.Value[0].Annotations = map[string]string{f.Settings.Names.HolderProblems: *problems.Encode()}
	}
	refused := func(message string) func(*verify.Facts) {
		return func(f *verify.Facts) { f.Holders.DryRuns[0].Similar = errors.New(message) }
	}
	return map[string]testCase{
		"holders are off":            {holders, func(f *verify.Facts) { f.DaemonSets.Value[0] = verifytest.AgentDaemonSet() }, verify.Skip, "is off"},
		"holders have no controller": {holders, func(f *verify.Facts) { f.Controllers.Value = nil }, verify.Fail, "no controller creates"},
		"holders cannot be created":  {holders, may(controllerAccount(), "create", "pods", "", runtimes, false), verify.Fail, "may not create pods in"},
		"holders cannot be listed":   {holders, func(f *verify.Facts) { f.Holders.Pods.Err = errForbidden }, verify.Fail, "forbidden"},
		"a holder can be forged":     {holders, func(f *verify.Facts) { f.Holders.DryRuns[0].Forged = nil }, verify.Fail, "does not refuse a forged holder"},
		"RBAC refuses the dry run":   {holders, func(f *verify.Facts) { f.Holders.DryRuns[0].Forged = errors.New(`cannot create resource "pods"`) }, verify.Fail, "needs create on pods"},
		"there are no image volumes": {holders, refused("spec.volumes[0]: Required value: must specify a volume type"), verify.Fail, "does not accept image volumes"},
		"a quota refuses holders":    {holders, refused("exceeded quota: pods"), verify.Warn, "exceeded quota"},
		"an image cannot be pulled":  {holders, pullFails, verify.Warn, "not found"},
		"a holder is not scheduled":  {holders, unschedulable, verify.Warn, "Too many pods"},
		"a holder was just deleted":  {holders, deleted(time.Minute), verify.OK, "1 holder"},
		"a deleted holder is in use": {holders, all(deleted(time.Hour), inUse), verify.Warn, "the Pod ada still mounts from it"},
		"a deleted holder is unused": {holders, deleted(time.Hour), verify.Warn, "kubelet of one is down"},
	}
}
