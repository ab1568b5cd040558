package chart

import (
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	k8slabels "k8s.io/apimachinery/pkg/labels"

	"github.com/datalayer/node-mounts/internal/telemetry"
)

// podMonitor is the Prometheus operator's CRD, as far as the chart uses it.
type podMonitor struct {
	metav1.TypeMeta `json:",inline"`
	Metadata        metav1.ObjectMeta `json:"metadata"`
	Spec            struct {
		Selector  metav1.LabelSelector `json:"selector"`
		Endpoints []struct {
			Port        string           `json:"port"`
			Relabelings []map[string]any `json:"relabelings"`
		} `json:"podMetricsEndpoints"`
	} `json:"spec"`
}

func selects(t *testing.T, selector *metav1.LabelSelector, p corev1.PodTemplateSpec) bool {
	t.Helper()
	s, err := metav1.LabelSelectorAsSelector(selector)
	ok(t, err)
	return s.Matches(k8slabels.Set(p.Labels))
}

func TestTheNetworkPoliciesAdmitThePodMonitorsPorts(t *testing.T) {
	t.Parallel()
	r := must(t, least, `{monitoring: {podMonitor: true}, agent.healthPort: 9900, controller: {enabled: true},
		copyOnWrite.enabled: true, store: {url: "s3://acme", healthPort: 9901}, relay: {deploy: true, existingSecret: relay, host: relay.example.org}}`)
	pods := []corev1.PodTemplateSpec{agents(t, r).Spec.Template}
	for _, d := range all[*appsv1.Deployment](r.objects) {
		pods = append(pods, d.Spec.Template)
	}
	if len(pods) != 4 {
		t.Fatalf("%d workloads, want the agent, two controllers and the relay", len(pods))
	}
	for _, p := range pods {
		var admitted []int32
		for _, policy := range all[*networkingv1.NetworkPolicy](r.objects) {
			for _, rule := range policy.Spec.Ingress {
				for _, port := range rule.Ports {
					if selects(t, &policy.Spec.PodSelector, p) {
						admitted = append(admitted, port.Port.IntVal)
					}
				}
			}
		}
		for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
			name, scraped := p.Labels["app.kubernetes.io/component"]+"/"+c.Name, false
			for _, endpoint := range r.monitor.Spec.Endpoints {
				for _, port := range c.Ports {
					if port.Name != endpoint.Port {
						continue
					}
					scraped = selects(t, &r.monitor.Spec.Selector, p)
					if !slices.Contains(admitted, port.ContainerPort) {
						t.Errorf("%s: the port %d is not among %v", name, port.ContainerPort, admitted)
					}
				}
			}
			if !scraped {
				t.Errorf("%s is not scraped", name)
			}
		}
	}
}

const dashboardFile = "../../charts/node-mounts/dashboards/node-mounts.json"

func TestTheSidecarGetsTheDashboardUnchanged(t *testing.T) {
	t.Parallel()
	file, err := os.ReadFile(dashboardFile)
	ok(t, err)
	config := named[*corev1.ConfigMap](t, must(t, least, "monitoring: {dashboard: true}").objects, fullname+"-dashboard")
	if config.Labels["grafana_dashboard"] != "1" || config.Data["node-mounts.json"] != string(file) {
		t.Errorf("the labels are %v, and %d of %d bytes are there", config.Labels, len(config.Data["node-mounts.json"]), len(file))
	}
}

// Grafana writes the UID of one installation's data source into a panel that is edited there.
func TestPanelsUseTheDataSourceVariableAndExistingMetrics(t *testing.T) {
	t.Parallel()
	file, err := os.ReadFile(dashboardFile)
	ok(t, err)
	var dashboard struct {
		Panels []struct {
			Title, Type string
			Datasource  struct{ UID string }
			Targets     []struct{ Expr string }
		}
	}
	ok(t, json.Unmarshal(file, &dashboard))
	served := slices.Concat(telemetry.Metrics(), telemetry.RelayMetrics(), telemetry.ControllerMetrics(), telemetry.StoreProxyMetrics())
	selector := regexp.MustCompile(`(\w+?)(?:_bucket|_count)?\{`)
	for _, p := range dashboard.Panels {
		if p.Type != "row" && (p.Datasource.UID != "${datasource}" || len(p.Targets) == 0) {
			t.Errorf("%s has %d queries of the data source %q", p.Title, len(p.Targets), p.Datasource.UID)
		}
		for _, q := range p.Targets {
			for _, name := range selector.FindAllStringSubmatch(q.Expr, -1) {
				if !slices.ContainsFunc(served, func(i telemetry.Info) bool { return i.Name == name[1] }) {
					t.Errorf("%s queries %s", p.Title, name[1])
				}
			}
		}
	}
}
