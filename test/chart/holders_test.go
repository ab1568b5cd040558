package chart

import (
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
)

const withHolders = "{kinds.persistentVolumeClaim.enabled: true, kinds.image.enabled: true, controller: {enabled: true}}"

func controllerArguments(t *testing.T, values ...string) []string {
	t.Helper()
	return named[*appsv1.Deployment](t, must(t, values...).objects, fullname+"-controller").Spec.Template.Spec.Containers[0].Args
}

func TestWithoutASharedVolumeTheControllerProtectsNone(t *testing.T) {
	t.Parallel()
	if args := controllerArguments(t, withHolders); !slices.Contains(args, "--shared-volume-claims=") {
		t.Errorf("the arguments are %q", args)
	}
}

func TestTheControllerGetsTheHoldersValues(t *testing.T) {
	t.Parallel()
	args := controllerArguments(t, least, withHolders, `{sharedVolume.extra: {b: homes-2, gone: null}, agent.maxMountsPerPod: 7,
holders: {linger: 1h30m, gracePeriod: 90s, resources: {requests: {memory: 8Mi}}, image: "busybox:1", podLabels: {a: "b"}, podAnnotations: {c: "d"}, allowAttach: [one.example.org, two.example.org]}}`)
	for _, want := range []string{
		"--holder-image=busybox:1", "--holder-linger=1h30m", `--holder-labels={"a":"b"}`, `--holder-annotations={"c":"d"}`,
		`--holder-resources={"requests":{"memory":"8Mi"}}`, "--holder-grace-period=90s", "--holder-owner=" + fullname + "-controller-holders",
		"--holder-allow-attach=one.example.org,two.example.org", "--shared-volume-claims=homes-2,shared-fs", "--max-mounts-per-pod=7",
	} {
		if !slices.Contains(args, want) {
			t.Errorf("%s is not in %q", want, args)
		}
	}
}

func TestEachKindAddsOnlyTheRightsThatItNeeds(t *testing.T) {
	t.Parallel()
	base := rights(t, must(t, least, "controller: {enabled: true}").objects)
	both := []string{"create,delete pods in " + runtimes, "get nodes in all namespaces", "get,list,watch events in " + runtimes, "list limitranges in " + runtimes}
	both = append(both, "get roles,clusterroles.rbac.authorization.k8s.io["+fullname+"-controller-holders] in "+runtimes)
	for value, want := range map[string][]string{
		"image": both,
		"persistentVolumeClaim": append([]string{
			"get persistentvolumeclaims[shared-fs] in " + namespace, "get persistentvolumes in all namespaces",
			"get storageclasses,csidrivers.storage.k8s.io in all namespaces", "get,list,watch persistentvolumeclaims in " + runtimes,
		}, both...),
	} {
		var added []string
		for _, right := range rights(t, must(t, least, "{kinds."+value+".enabled: true, controller.enabled: true}").objects) {
			if !slices.Contains(base, right) {
				added = append(added, strings.TrimPrefix(right, namespace+"/"+fullname+"-controller: "))
			}
		}
		if want := slices.Sorted(slices.Values(want)); !slices.Equal(added, want) {
			t.Errorf("%s adds %q, want %q", value, added, want)
		}
	}
}

func TestHolderValuesThatCannotWorkAreRefused(t *testing.T) {
	t.Parallel()
	for values, wantErr := range map[string]string{
		"kinds.persistentVolumeClaim.enabled: true":                  "kinds.persistentVolumeClaim needs controller.enabled",
		"kinds.image.enabled: true":                                  "kinds.image needs controller.enabled",
		"holders: {linger: soon}":                                    "linger",
		"holders: {podLabels: {" + names.Label + `: "true"}}`:        "which node-mounts reserves",
		"holders: {podAnnotations: {mounts.datalayer.io/holder: a}}": "which node-mounts reserves",
		"fullnameOverride: node-mounts-holder":                       "the names of holders",
	} {
		if _, err := render(t, least, values); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%s: got %v, want %q", values, err, wantErr)
		}
	}
	_, err := renderFor(t, cluster{"v1.29.0"}, withHolders, "admission: {grants: {enabled: false}}")
	if err == nil || !strings.Contains(err.Error(), "needs Kubernetes 1.30") {
		t.Errorf("without admission policies: %v", err)
	}
}
