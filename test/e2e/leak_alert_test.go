package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
)

// TestLeakAlertFiresUntilTheLeakIsFixed scrapes the release with a real Prometheus that has the
// chart's own PodMonitor and alerts. On the way, every query of the dashboard must return data.
//
//soak:only operations
func TestLeakAlertFiresUntilTheLeakIsFixed(t *testing.T) {
	bin := assets.Path(t, "prometheus", "usr/bin")
	w := newWorld(t, setup{
		node: func(o *node.Options) { o.BindMounts = map[string]string{"/opt/prometheus": bin} },
		set: []string{
			"controller.enabled=true", "kinds.image.enabled=true", "copyOnWrite.enabled=true",
			"relay.deploy=true", "relay.stateSize=", "relay.host=relay.example.org",
		},
	})
	p := w.run(t, pooled(t, "watched", nil))
	w.grant(t, p, home("ada"), dataset("none")) // something to count, and a failure
	target := w.agentPod(within(t, time.Minute), t).Status.PodIP + ":9808"

	check := exec.CommandContext(t.Context(), filepath.Join(bin, "promtool"), "check", "metrics")
	exposition, err := fetch(t.Context(), "http://"+target+"/metrics")
	must(t, err)
	check.Stdin = strings.NewReader(exposition)
	if out, err := check.CombinedOutput(); err != nil {
		t.Errorf("promtool check metrics: %v\n%s", err, out)
	}

	prometheus := w.prometheus(t)
	prometheus.wantValue(t, `datalayer_mount_gateway_mounts`, "1")
	prometheus.wantValue(t, `datalayer_mount_gateway_build_info`, "1")
	prometheus.wantValue(t, `count(datalayer_mount_gateway_build_info{node="`+w.Name()+`", instance="`+w.Name()+`"})`, "1")
	dashboard := w.dashboard(t, prometheus)
	dashboard.wantEmpty(t, "Holders", "Held and leaked mounts by node") // so the check can fail
	w.fillDashboard(t, p)
	prometheus.wantValue(t, `datalayer_mount_gateway_mounts_by_kind{kind="image"}`, "1")
	leaky, stop := w.hold(t, "leaky")
	prometheus.wantValue(t, `datalayer_mount_gateway_held`, "1")
	for _, alert := range []string{chartsAlert, quickAlert} {
		if state := prometheus.state(t, alert); state != "inactive" {
			t.Errorf("%s is %s before there is a leak", alert, state)
		}
	}
	stop()
	prometheus.wantValue(t, `datalayer_mount_gateway_held`, "0")

	// A mount of the node on the Pod's volume keeps the Pod in Terminating.
	w.mustGrant(t, leaky, home("leaky"))
	foreign := w.VolumePath(leaky, grant.DefaultVolumeName) + "/leaky/foreign"
	host(t, w.Node, "mkdir", foreign)
	host(t, w.Node, "mount", "-t", "tmpfs", "foreign", foreign)
	must(t, w.api.CoreV1().Pods(leaky.Namespace).Delete(t.Context(), leaky.Name, metav1.DeleteOptions{}))
	for _, alert := range []string{chartsAlert, quickAlert} {
		prometheus.wantState(t, alert, "firing")
	}
	prometheus.wantValue(t, `datalayer_mount_gateway_leaked`, "1")
	dashboard.wantData(t)
	prometheus.wantValue(t, `min(up)`, "1") // the PodMonitor selects no port without metrics
	host(t, w.Node, "umount", foreign)
	prometheus.wantValue(t, `datalayer_mount_gateway_leaked`, "0")
	prometheus.wantState(t, quickAlert, "inactive")
	prometheus.wantValue(t, `datalayer_mount_gateway_leaked_total`, "1")
	must(t, w.WaitDeleted(within(t, 3*time.Minute), leaky.Namespace, leaky.Name))
	w.leftNothing(t, leaky)
	w.remove(t, p)
	w.leftNothing(t, p)
}

// The chart's alert looks back ten minutes, so that it fires for a leak between two scrapes, and
// takes as long to resolve. The test uses a copy that looks back 20 s.
const (
	chartsAlert, lookBack  = "NodeMountLeaked", "10m"
	quickAlert, quickRange = "NodeMountLeakedQuickly", "20s"
)

// watcher is a running Prometheus.
type watcher struct{ url string }

// prometheus runs one in the machine until the test ends.
func (w *world) prometheus(t *testing.T) watcher {
	t.Helper()
	const dir = "/tmp/prometheus"
	must(t, os.MkdirAll(w.Path(dir), 0o755))
	rules := w.rules(t)
	quick := strings.ReplaceAll(strings.ReplaceAll(rules, chartsAlert+"\n", quickAlert+"\n"), lookBack, quickRange)
	quick = strings.ReplaceAll(quick, "name: node-mounts", "name: quick")
	for name, text := range map[string]string{
		"rules.yaml": rules, "quick.yaml": quick,
		"prometheus.yaml": `global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [` + dir + `/rules.yaml, ` + dir + `/quick.yaml]
scrape_configs: ` + w.scrapeConfigs(t),
	} {
		must(t, os.WriteFile(w.Path(dir, name), []byte(text), 0o644))
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		_, err := w.Run(ctx, "/opt/prometheus/prometheus", "--config.file="+dir+"/prometheus.yaml", "--storage.tsdb.path="+dir+"/data",
			"--web.listen-address=127.0.0.1:9090", "--log.level=warn")
		ended <- err
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("Prometheus ended by itself: %v", err)
		}
	})
	p := watcher{"http://127.0.0.1:9090"}
	must(t, node.Until(within(t, time.Minute), "Prometheus", func(ctx context.Context) error {
		_, err := fetch(ctx, p.url+"/-/ready")
		return err
	}))
	return p
}

// rules are the chart's alerts as Prometheus reads them.
func (w *world) rules(t *testing.T) string {
	t.Helper()
	var rule struct{ Spec any }
	renderObject(t, "monitoring.prometheusRule=true", "PrometheusRule", &rule)
	text, err := yaml.Marshal(rule.Spec)
	must(t, err)
	return string(text)
}

// renderObject decodes the first object of a kind that the chart has with this value.
func renderObject(t *testing.T, value, kind string, into any) {
	t.Helper()
	for document := range strings.SplitSeq(render(t, "profile=datalayer", value), "\n---\n") {
		if strings.Contains(document, "\nkind: "+kind+"\n") {
			must(t, yaml.Unmarshal([]byte(document), into))
			return
		}
	}
	t.Fatalf("the chart has no %s with %s", kind, value)
}

// fetch reads a page.
func fetch(ctx context.Context, page string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, page, nil)
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s: %s", page, resp.Status, text)
	}
	return string(text), err
}

// value is what an expression gives now, "" where that is nothing or several.
func (p watcher) value(ctx context.Context, expression string) (string, error) {
	text, err := fetch(ctx, p.url+"/api/v1/query?query="+url.QueryEscape(expression))
	if err != nil {
		return "", err
	}
	var response struct {
		Data struct{ Result []struct{ Value [2]any } }
	}
	if err := json.Unmarshal([]byte(text), &response); err != nil || len(response.Data.Result) != 1 {
		return "", err
	}
	return fmt.Sprint(response.Data.Result[0].Value[1]), nil
}

func (p watcher) wantValue(t *testing.T, expression, want string) {
	t.Helper()
	must(t, node.Until(within(t, 2*time.Minute), expression+" to be "+want, func(ctx context.Context) error {
		got, err := p.value(ctx, expression)
		if err == nil && got != want {
			err = fmt.Errorf("it is %q", got)
		}
		return err
	}))
}

// state returns the alert's state: inactive, pending or firing.
func (p watcher) state(t *testing.T, alert string) string {
	t.Helper()
	text, err := fetch(t.Context(), p.url+"/api/v1/rules?type=alert")
	must(t, err)
	var response struct {
		Data struct {
			Groups []struct {
				Rules []struct{ Name, State, Health, LastError string }
			}
		}
	}
	must(t, json.Unmarshal([]byte(text), &response))
	for _, g := range response.Data.Groups {
		for _, r := range g.Rules {
			if r.Health == "err" {
				t.Errorf("%s cannot be evaluated: %s", r.Name, r.LastError)
			}
			if r.Name == alert {
				return r.State
			}
		}
	}
	t.Fatalf("Prometheus has no alert %s: %s", alert, text)
	return ""
}

func (p watcher) wantState(t *testing.T, alert, want string) {
	t.Helper()
	start := time.Now()
	must(t, node.Until(within(t, 2*time.Minute), alert+" to be "+want, func(context.Context) error {
		if got := p.state(t, alert); got != want {
			return fmt.Errorf("it is %s", got)
		}
		return nil
	}))
	t.Logf("%s is %s after %s", alert, want, time.Since(start).Round(100*time.Millisecond))
}
