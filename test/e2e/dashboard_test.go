package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
)

// scrapeConfigs does for the chart's PodMonitor what the Prometheus operator and Prometheus's service
// discovery would: one job per endpoint, and one target per selected Pod that has the port.
func (w *world) scrapeConfigs(t *testing.T) string {
	t.Helper()
	var monitor struct {
		Spec struct {
			Selector            metav1.LabelSelector
			PodMetricsEndpoints []struct {
				Port        string
				Relabelings []fields
			}
		}
	}
	renderObject(t, "monitoring.podMonitor=true", "PodMonitor", &monitor)
	pods, err := w.api.CoreV1().Pods(system).List(within(t, time.Minute), metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(&monitor.Spec.Selector)})
	must(t, err)
	var jobs []fields
	for _, endpoint := range monitor.Spec.PodMetricsEndpoints {
		var targets []fields
		for i := range pods.Items {
			targets = append(targets, discoverTargets(&pods.Items[i], endpoint.Port)...)
		}
		jobs = append(jobs, fields{"job_name": endpoint.Port, "static_configs": targets, "relabel_configs": endpoint.Relabelings})
	}
	text, err := json.Marshal(jobs)
	must(t, err)
	return strings.NewReplacer("sourceLabels", "source_labels", "targetLabel", "target_label").Replace(string(text))
}

func discoverTargets(p *corev1.Pod, portName string) (targets []fields) {
	labels := fields{"namespace": p.Namespace, "pod": p.Name, "__meta_kubernetes_pod_node_name": p.Spec.NodeName}
	for key, value := range p.Labels {
		labels["__meta_kubernetes_pod_label_"+regexp.MustCompile(`\W`).ReplaceAllString(key, "_")] = value
	}
	for _, c := range p.Spec.Containers {
		for _, port := range c.Ports {
			if port.Name == portName {
				targets = append(targets, fields{"targets": []string{fmt.Sprintf("%s:%d", p.Status.PodIP, port.ContainerPort)}, "labels": labels})
			}
		}
	}
	return targets
}

// fillDashboard causes a failure, a holder, a copy-on-write mount and the mount of a Workspace.
func (w *world) fillDashboard(t *testing.T, p *corev1.Pod) {
	t.Helper()
	startRegistries(t)
	pushTools(t, "tools", "1.0")
	w.grant(t, p, home("ada"), dataset("missing"))
	w.apply(t, fmt.Sprintf("{apiVersion: mounts.datalayer.io/v1alpha1, kind: Workspace, metadata: {name: idle, namespace: %s}, spec: {size: 64Mi}}", runtimes))
	user := guideUser{w: w}
	user.kubectl(t, "", "wait", "--for=condition=Ready", "workspace/idle")
	id := user.kubectl(t, "", "get", "workspace/idle", "-o", "jsonpath={.status.storeID}")
	w.mustGrant(t, p, home("ada"), grant.Mount{Kind: grant.KindEmpty, Target: "work", Mode: grant.CopyOnWrite, Workspace: "idle@" + id})
	w.mustGrant(t, p, home("ada"), imageMount(publicRegistryHost+"/tools:v1", "tools", grant.CopyOnWrite))
}

// dashboard is the chart's Grafana dashboard with a Prometheus as its data source.
type dashboard struct {
	source watcher
	Panels []struct {
		Title   string
		Targets []panelQuery
	}
}

type panelQuery struct{ Expr, LegendFormat string }

func (w *world) dashboard(t *testing.T, source watcher) *dashboard {
	t.Helper()
	var config corev1.ConfigMap
	renderObject(t, "monitoring.dashboard=true", "ConfigMap", &config)
	d := &dashboard{source: source}
	must(t, json.Unmarshal([]byte(config.Data["node-mounts.json"]), d))
	return d
}

var errNoData = errors.New("no data")

// check runs a query as a graph of the last five minutes does. It needs a number, and the labels of its legend.
func (d *dashboard) check(ctx context.Context, q panelQuery) error {
	expr := strings.NewReplacer("$namespace", system, "$__rate_interval", "1m", "$__range", "5m").Replace(q.Expr)
	now := time.Now().Unix()
	text, err := fetch(ctx, fmt.Sprintf("%s/api/v1/query_range?start=%d&end=%d&step=1&query=%s", d.source.url, now-300, now, url.QueryEscape(expr)))
	if err != nil {
		return err
	}
	var response struct {
		Data struct {
			Result []struct {
				Metric map[string]string
				Values [][2]any
			}
		}
	}
	if err := json.Unmarshal([]byte(text), &response); err != nil {
		return err
	}
	for _, series := range response.Data.Result {
		for _, label := range regexp.MustCompile(`{{(\w+)}}`).FindAllStringSubmatch(q.LegendFormat, -1) {
			if series.Metric[label[1]] == "" {
				return fmt.Errorf("the series %v lacks the legend's label %s", series.Metric, label[1])
			}
		}
		if slices.ContainsFunc(series.Values, func(v [2]any) bool { return v[1] != "NaN" && v[1] != "+Inf" }) {
			return nil
		}
	}
	return errNoData
}

// wantEmpty fails unless these panels exist and have no data.
func (d *dashboard) wantEmpty(t *testing.T, titles ...string) {
	t.Helper()
	found := 0
	for _, panel := range d.Panels {
		if !slices.Contains(titles, panel.Title) {
			continue
		}
		found++
		for _, q := range panel.Targets {
			if err := d.check(t.Context(), q); !errors.Is(err, errNoData) {
				t.Errorf("%s: %s: got %v, want no data yet", panel.Title, q.Expr, err)
			}
		}
	}
	if found != len(titles) {
		t.Errorf("the dashboard has %d of the panels %q", found, titles)
	}
}

// wantData waits until every query returns data.
func (d *dashboard) wantData(t *testing.T) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), "data in every panel", func(ctx context.Context) error {
		var problems []error
		for _, panel := range d.Panels {
			for _, q := range panel.Targets {
				if err := d.check(ctx, q); err != nil {
					problems = append(problems, fmt.Errorf("%s: %s: %w", panel.Title, q.Expr, err))
				}
			}
		}
		return errors.Join(problems...)
	}))
}
