package chart

import (
	"os"
	"slices"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/api/resource"
)

func exampleValues(t *testing.T, example string) string {
	t.Helper()
	text, err := os.ReadFile("../../examples/" + example + "/values.yaml")
	ok(t, err)
	return string(text)
}

// The two setups are those of docs/operations/production.md, and the peaks are from test/bench/RESULTS.md.
func TestTheProductionValuesAreMonitoredAndRequestTheMeasuredMemory(t *testing.T) {
	t.Parallel()
	peaks := map[string]string{"driver": "214Mi", "store-proxy": "199Mi", "controller": "341Mi"}
	for name, setup := range map[string]string{
		"sandboxes":  "store: {url: 's3://acme', secretName: store}",
		"JupyterHub": "{profile: jupyterhub, sharedVolume.claimName: shared, namespaces: [jhub], copyOnWrite.enabled: true}",
	} {
		t.Run(name, func(t *testing.T) {
			r := must(t, exampleValues(t, "production"), setup)
			if r.rules == nil || r.monitor == nil {
				t.Error("the alerts or the PodMonitor are missing")
			}
			agent := agents(t, r).Spec.Template.Spec
			containers := slices.Concat(agent.InitContainers, agent.Containers)
			for _, d := range all[*appsv1.Deployment](r.objects) {
				containers = slices.Concat(containers, d.Spec.Template.Spec.InitContainers, d.Spec.Template.Spec.Containers)
			}
			for _, c := range containers {
				peak, isMeasured := peaks[c.Name]
				request, limit := c.Resources.Requests.Memory(), c.Resources.Limits.Memory()
				if !isMeasured || request.Cmp(resource.MustParse(peak)) < 0 || request.Cmp(*limit) > 0 {
					t.Errorf("%s requests %s with a limit of %s, and its measured peak is %q", c.Name, request, limit, peak)
				}
			}
		})
	}
}
