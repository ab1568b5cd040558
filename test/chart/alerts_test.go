package chart

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/telemetry"
	"github.com/datalayer/node-mounts/test/assets"
)

func promtool(t *testing.T, stdin io.Reader, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), assets.Path(t, "prometheus", "usr/bin/promtool"), args...)
	cmd.Stdin = stdin
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

// withAlerts enables every alert, together with buckets.
const withAlerts = "{monitoring: {prometheusRule: true, runbookBaseUrl: 'https://books.example.org/'}, copyOnWrite.enabled: true, controller: {enabled: true}, store.url: 's3://store'}"

// ruleFile writes the alerts as Prometheus itself reads them.
func ruleFile(t *testing.T) string {
	t.Helper()
	r := withBuckets(t, withAlerts)
	text, err := yaml.Marshal(map[string]any{"groups": r.rules.Spec.Groups})
	ok(t, err)
	file := filepath.Join(t.TempDir(), "rules.yaml")
	ok(t, os.WriteFile(file, text, 0o600))
	return file
}

func TestPrometheusAcceptsTheAlerts(t *testing.T) {
	t.Parallel()
	promtool(t, nil, "check", "rules", "--lint=all", "--lint-fatal", ruleFile(t))
}

func TestAlertsFireWhenTheyShould(t *testing.T) {
	t.Parallel()
	file := ruleFile(t)
	text, err := os.ReadFile("testdata/alerts.yaml")
	ok(t, err)
	tests := filepath.Join(filepath.Dir(file), "alerts.yaml")
	ok(t, os.WriteFile(tests, text, 0o600))
	promtool(t, nil, "test", "rules", tests)
}

func TestPrometheusAcceptsTheAgentsMetrics(t *testing.T) {
	t.Parallel()
	promtool(t, strings.NewReader(exposition(t)), "check", "metrics")
	promtool(t, strings.NewReader(storeProxyExposition()), "check", "metrics")
}

func exposition(t *testing.T) string {
	t.Helper()
	r := telemetry.NewRecorder("v1.2.3", "6.1")
	r.SetSharedVolumes([]nodeview.SharedVolume{{Bytes: nodeview.Capacity{Total: 2, Free: 1}, Inodes: nodeview.Capacity{Total: 2, Free: 1}}})
	r.ExportCopyOnWrite(func() *nodeview.CopyOnWrite { return &nodeview.CopyOnWrite{} })
	return scrape(r.Gatherer())
}

func storeProxyExposition() string {
	proxy := telemetry.NewStoreProxy(func() bool { return true })
	proxy.Request("read", "ok", 1, time.Second)
	return scrape(proxy.Gatherer())
}

func scrape(registry prometheus.Gatherer) string {
	handler := telemetry.Handler(telemetry.Deps{Registry: registry})
	response := httptest.NewRecorder()
	handler.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	return response.Body.String()
}

var ownMetric = regexp.MustCompile(`datalayer_[a-z_]+`)

// An alert on a metric that no component exports never fires.
func TestAlertsQueryOnlyExistingMetrics(t *testing.T) {
	t.Parallel()
	served := exposition(t) + storeProxyExposition()
	for _, a := range withBuckets(t, withAlerts).rules.alerts() {
		for _, name := range ownMetric.FindAllString(a.Expr, -1) {
			if !strings.Contains(served, "\n"+name) {
				t.Errorf("%s asks for %s", a.Alert, name)
			}
		}
	}
}

func TestEveryAlertHasItsRunbook(t *testing.T) {
	t.Parallel()
	const books = "../../docs/runbooks"
	alerts := withBuckets(t, "{monitoring.prometheusRule: true, controller.enabled: true, copyOnWrite.enabled: true, store.url: 's3://store'}").rules.alerts()
	known := map[string]bool{"README.md": true}
	for _, a := range alerts {
		known[a.Alert+".md"] = true
		if want := "https://github.com/datalayer/node-mounts/blob/main/docs/runbooks/" + a.Alert + ".md"; a.Annotations["runbook_url"] != want {
			t.Errorf("%s sends people to %q", a.Alert, a.Annotations["runbook_url"])
		}
		text, err := os.ReadFile(filepath.Join(books, a.Alert+".md"))
		if err != nil {
			t.Error(err)
			continue
		}
		if !bytes.HasPrefix(text, []byte("# "+a.Alert+"\n")) {
			t.Errorf("the page of %s does not begin with its name", a.Alert)
		}
		if a.Labels["severity"] == "" || a.Annotations["summary"] == "" || a.Annotations["description"] == "" {
			t.Errorf("%s is incomplete: %+v", a.Alert, a)
		}
	}
	pages, err := os.ReadDir(books)
	ok(t, err)
	for _, p := range pages {
		if !known[p.Name()] {
			t.Errorf("no alert leads to docs/runbooks/%s", p.Name())
		}
	}
}

func TestThereIsNoAlertForAComponentThatIsOff(t *testing.T) {
	t.Parallel()
	for _, a := range must(t, least, "monitoring.prometheusRule: true").rules.alerts() {
		if strings.Contains(a.Alert, "Controller") || strings.Contains(strings.ToLower(a.Alert+a.Expr), "supervisor") {
			t.Errorf("there is %s: %s", a.Alert, a.Expr)
		}
	}
}
