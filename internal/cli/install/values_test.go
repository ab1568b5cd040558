package install

import (
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/charts"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

func isUsage(err error) bool {
	return cmdline.ExitCode(err) == cmdline.ExitUsage
}

func chartOf(t *testing.T) fs.FS {
	t.Helper()
	c, err := charts.NodeMounts()
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestVariablesSetValuesOfTheChart(t *testing.T) {
	for name, test := range map[string]struct {
		environ []string
		want    map[string]any
	}{
		"nothing":                         {nil, map[string]any{}},
		"an empty one is as good as none": {[]string{gatewayVariable + "=", claimVariable + "="}, map[string]any{}},
		"the gateway and its claim": {
			[]string{"PATH=/bin", enabledVariable + "=1", gatewayVariable + "=true", claimVariable + "=home"},
			map[string]any{"nodeMountGateway": map[string]any{"enabled": true, "sharedFilesystemClaim": "home"}},
		},
		"switches off and on": {
			[]string{"DATALAYER_NODE_MOUNT_GATEWAY_BUCKETS=0", "DATALAYER_NODE_MOUNT_GATEWAY_CREDENTIALS=false", "DATALAYER_NODE_MOUNT_GATEWAY_LOCAL_BRIDGES=1", "DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES=true"},
			map[string]any{"nodeMountGateway": map[string]any{"buckets": false, "credentials": false, "localBridges": true, "repositories": true}},
		},
		"a claim whose name looks like a switch is a name": {
			[]string{claimVariable + "=true"},
			map[string]any{"nodeMountGateway": map[string]any{"sharedFilesystemClaim": "true"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			got, warnings, err := FromEnvironment(test.environ)
			if err != nil || len(warnings) > 0 || !reflect.DeepEqual(got, test.want) {
				t.Errorf("got %v, %q, %v; want %v", got, warnings, err, test.want)
			}
		})
	}
}

func TestAnInvalidBooleanVariableIsAUsageError(t *testing.T) {
	for _, entry := range []string{gatewayVariable + "=yes", gatewayVariable + "=True", gatewayVariable + "=2", enabledVariable + "=on", enabledVariable + "=false", enabledVariable + "=0"} {
		if _, _, err := FromEnvironment([]string{entry}); !isUsage(err) {
			t.Errorf("%s: %v, want an error of usage", entry, err)
		}
	}
}

func TestAnUnknownVariableGetsAWarningWithTheNearestName(t *testing.T) {
	for name, want := range map[string]string{
		"DATALAYER_NODE_MOUNT_GATEWAY_ENABLE":       "did you mean " + gatewayVariable,
		"DATALAYER_NODE_MOUNTS_GATEWAY_ENABLED":     "did you mean " + gatewayVariable,
		"DATALAYER_NODE_MOUNT_ENABLED":              "did you mean " + enabledVariable,
		"DATALAYER_NODE_MOUNT_GATEWAY_CREDENTIAL":   "did you mean DATALAYER_NODE_MOUNT_GATEWAY_CREDENTIALS",
		"DATALAYER_NODE_MOUNT_SOMETHING_ELSE_OF_IT": "--set",
	} {
		_, warnings, err := FromEnvironment([]string{name + "=x"})
		if err != nil || len(warnings) != 1 || !strings.Contains(warnings[0], want) || !strings.HasPrefix(warnings[0], name+" ") {
			t.Errorf("%s: %q, %v; want it to say %q", name, warnings, err, want)
		}
	}
	if _, warnings, _ := FromEnvironment([]string{"DATALAYER_OTHER=1", "HOME=/"}); len(warnings) > 0 {
		t.Errorf("other programs' variables are warned about: %q", warnings)
	}
}

func TestEveryVariableNamesAValueThatTheChartHas(t *testing.T) {
	c, err := loadChart(chartOf(t))
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range Variables() {
		if v.Value != "" && lookupValue(c.Values, v.Value) == nil {
			t.Errorf("%s sets %s, which the chart has no default for", v.Name, v.Value)
		}
	}
}

func TestLaterValueSourcesTakePrecedence(t *testing.T) {
	file := filepath.Join(t.TempDir(), "values.yaml")
	later := filepath.Join(t.TempDir(), "later.yaml")
	for name, text := range map[string]string{
		file:  "nodeMountGateway: {sharedFilesystemClaim: file, maxMountsPerPod: 7, namespace: file}\n",
		later: "nodeMountGateway: {namespace: later}\n",
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s := ValueSources{
		Environ: []string{claimVariable + "=variable", gatewayVariable + "=false"},
		Files:   []string{file, later},
		Set:     []string{"nodeMountGateway.sharedFilesystemClaim=set", "nodeMountGateway.events=false"},
	}
	got, _, err := s.Values()
	want := map[string]any{"nodeMountGateway": map[string]any{
		"enabled": false, "sharedFilesystemClaim": "set", "maxMountsPerPod": float64(7), "namespace": "later", "events": false,
	}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	s.Claim = "flag"
	got, _, err = s.Values()
	if err != nil || lookupValue(got, claimValue) != "flag" || lookupValue(got, enabledValue) != true {
		t.Errorf("--claim: got %v, %v", got, err)
	}
}

func TestUnreadableValueSourcesAreUsageErrors(t *testing.T) {
	for name, s := range map[string]ValueSources{
		"no file":   {Files: []string{"/nonexistent/values.yaml"}},
		"no YAML":   {Files: []string{"values_test.go"}},
		"no value":  {Set: []string{"novalue"}},
		"no switch": {Environ: []string{gatewayVariable + "=maybe"}},
	} {
		if _, _, err := s.Values(); !isUsage(err) {
			t.Errorf("%s: %v, want an error of usage", name, err)
		}
	}
}

func TestAGatewayThatCouldMountNothingIsRefusedBeforeAnythingIsSent(t *testing.T) {
	for name, test := range map[string]struct {
		values map[string]any
		says   string
	}{
		"no gateway": {map[string]any{"nodeMountGateway": map[string]any{"enabled": false}}, "there is nothing to run"},
		"no claim":   {nil, "there is nothing to mount"},
		"an unknown value": {
			map[string]any{"nodeMountGateway": map[string]any{"enabled": true, "sharedFilesystemClaim": "c"}, "imagine": 1},
			"imagine",
		},
		"what the chart refuses": {
			map[string]any{"nodeMountGateway": map[string]any{"enabled": true, "sharedFilesystemClaim": "c", "root": "/var/lib/kubelet/x"}},
			") overlap: ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := Render(t.Context(), chartOf(t), "n", test.values)
			if !isUsage(err) || !strings.Contains(err.Error(), test.says) {
				t.Errorf("%v, want an error of usage that says %q", err, test.says)
			}
			if err != nil && strings.Contains(err.Error(), "execution error") {
				t.Errorf("%v: it speaks of templates", err)
			}
		})
	}
}

func TestTheChartIsRenderedWithoutACluster(t *testing.T) {
	text, err := Render(t.Context(), chartOf(t), "here", map[string]any{"nodeMountGateway": map[string]any{"enabled": true, "sharedFilesystemClaim": "homes"}})
	if err != nil {
		t.Fatal(err)
	}
	objects, err := parseManifest(text, "here")
	if err != nil {
		t.Fatal(err)
	}
	a, err := findAgent(objects)
	if err != nil {
		t.Fatal(err)
	}
	if a.Name != ReleaseName || a.Namespace != "here" {
		t.Errorf("the DaemonSet is %s/%s", a.Namespace, a.Name)
	}
}

func TestAnUnknownValueKeyGetsASuggestion(t *testing.T) {
	chart := chartOf(t)
	for set, want := range map[string]string{
		"nodeMountGateway.maxMountPerPod=3":     "nodeMountGateway.maxMountPerPod: did you mean nodeMountGateway.maxMountsPerPod?",
		"kubletDir=/x":                          "kubletDir: did you mean kubeletDir?",
		"maxMountsPerPod=3":                     "maxMountsPerPod: did you mean nodeMountGateway.maxMountsPerPod?",
		"xyzzyqrst=1":                           "check --set",
		"nodeMountGateway.maxMountsPerPod=many": "check --set",
		"image.tag=2916926":                     "use --set-string image.tag=2916926",
	} {
		values, _, err := ValueSources{Claim: "homes", Set: []string{set}}.Values()
		if err != nil {
			t.Fatal(err)
		}
		_, err = Render(t.Context(), chart, "n", values)
		if !isUsage(err) || !strings.Contains(cmdline.Hint(err), want) {
			t.Errorf("%s: %v, %s", set, err, cmdline.Hint(err))
		}
	}
}

func TestDiffValuesListsANewSection(t *testing.T) {
	limits := map[string]any{"limits": map[string]any{"cpu": 1}}
	if got := diffValues(map[string]any{}, limits, ""); len(got) != 1 || got[0] != "limits.cpu: (none) -> 1" {
		t.Errorf("got %q", got)
	}
}
