package chart

import (
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/node/agentcmd"
)

// configIn parses the agent's configuration file as the agent does.
func configIn(t testing.TB, r rendered) agentconfig.Config {
	t.Helper()
	c, err := agentconfig.Parse([]byte(agents(t, r).Spec.Template.Annotations[agentconfig.Annotation]))
	ok(t, err)
	return c
}

// flatten returns every value in the JSON form of v by its path, groups included.
func flatten(t testing.TB, v any) map[string]any {
	t.Helper()
	text, err := json.Marshal(v)
	ok(t, err)
	var group map[string]any
	ok(t, json.Unmarshal(text, &group))
	flat := maps.Clone(group)
	for key, value := range group {
		if _, isGroup := value.(map[string]any); isGroup {
			for below, value := range flatten(t, value) {
				flat[key+"."+below] = value
			}
		}
	}
	return flat
}

func TestTheAgentAcceptsItsArgumentsAndFindsItsConfiguration(t *testing.T) {
	t.Parallel()
	for name, values := range valuesFiles(t) {
		t.Run(name, func(t *testing.T) {
			r := must(t, values)
			configIn(t, r)
			c, volumes := driver(t, r), agents(t, r).Spec.Template.Spec.Volumes
			ok(t, agentcmd.Command().ParseFlags(c.Args))
			file := volumes[slices.IndexFunc(volumes, func(v corev1.Volume) bool { return v.Name == "config" })].DownwardAPI.Items[0]
			dir := c.VolumeMounts[slices.IndexFunc(c.VolumeMounts, func(m corev1.VolumeMount) bool { return m.Name == "config" })].MountPath
			if path.Join(dir, file.Path) != agentconfig.Path || file.FieldRef.FieldPath != "metadata.annotations['"+agentconfig.Annotation+"']" {
				t.Errorf("%s has %+v", dir, file)
			}
		})
	}
}

func TestTheChartsDefaultsAreTheAgents(t *testing.T) {
	t.Parallel()
	want := agentconfig.Default()
	want.SharedVolume.ClaimName = "shared-fs"
	if got := configIn(t, must(t, "sharedVolume.claimName: shared-fs")); !equality.Semantic.DeepEqual(got, want) {
		t.Errorf("the chart has\n%+v\nand the agent\n%+v", got, want)
	}
}

func TestEveryKeyOfTheConfigurationFollowsItsValue(t *testing.T) {
	t.Parallel()
	const values = `
namespaces: [red, blue]
credentials: true
events: false
sharedVolume: {claimName: homes, extra: {shard-2: homes-2}, mountPath: /claim}
store: {url: "s3://acme?endpoint=https://new", sameAs: "s3://acme?endpoint=https://old", secretName: keys, generation: 1000000}
kinds:
  git: {enabled: true, timeoutSeconds: 60, checkoutSize: 1Gi, checkoutFiles: 10000000, checkoutsKept: "0", memory: 300Mi, user: "7:8",
    caConfigMap: a, proxy: "http://p:1", allow: ["10.0.0.7:443", "[fd00::7]:22"], deny: [10.0.0.0/8]}
  bucket: {enabled: true, program: /opt/s3, region: eu-west-1, endpointURL: "https://minio", pathStyle: false, caConfigMap: b,
    cacheSize: 3Gi, memory: 2Gi, insecure: true, allow: [minio, "10.0.0.7:9000"], deny: [172.16.0.0/12], proxy: "http://p:2"}
  bridge: {enabled: true, sandboxOnlySize: 4Gi}
  nfs: {enabled: true, servers: [nas.example.org, 10.0.0.0/8], timeout: 45s}
  secret: {enabled: true}
  persistentVolumeClaim: {enabled: true}
  image: {enabled: true, allowCached: true, containerdDirs: [/data/containerd]}
copyOnWrite: {enabled: true, maxPause: 45s}
pods: {annotationPrefix: example.org, volumeName: other, mountPath: /other, owner: "5:6", sandboxedRuntimes: [a, b]}
agent: {root: /data/nm/, kubeletDir: /data/kubelet, maxMountsPerPod: 7, maxMountsPerNode: 20000, evictionThreshold: 0, healthPort: 99, logLevel: warn, graceSeconds: 9}
relay: {host: relay.example.org, allowInsecure: true, caConfigMap: c}
nodeMountGateway: {enabled: false}
driver: {gatewayOnly: false}
controller: {enabled: true}
networkPolicy: {nodeCidrs: [10.1.0.0/16]}`
	const derived = `
agent.root: /data/nm
kinds.git: {caFile: /etc/node-mounts/git-ca/ca.crt, deny: [10.0.0.0/8, 10.1.0.0/16]}
kinds.bucket: {caFile: /etc/node-mounts/s3-ca/ca.crt, deny: [172.16.0.0/12, 10.1.0.0/16]}
store.secret: ` + namespace + `/keys
relay.caFile: /etc/node-mounts/relay-ca/ca.crt
supervisor: ` + namespace + "/app.kubernetes.io/component=supervisor,app.kubernetes.io/instance=nm,app.kubernetes.io/name=node-mounts"
	got, want := flatten(t, configIn(t, must(t, values))), flatten(t, merge(t, values, derived))
	for key, byDefault := range flatten(t, agentconfig.Default()) {
		_, isGroup := byDefault.(map[string]any)
		if !isGroup && (fmt.Sprint(got[key]) != fmt.Sprint(want[key]) || fmt.Sprint(got[key]) == fmt.Sprint(byDefault)) {
			t.Errorf("%s is %v, want %v, which must not be the default", key, got[key], want[key])
		}
	}
}

// A default that _values.tpl repeats wrongly would look like a conflict, and fail the first rendering.
func TestEachNameOfDatalayersChartRendersLikeOurs(t *testing.T) {
	t.Parallel()
	const base, gateway = "{profile: datalayer, kinds.nfs.enabled: true, relay.host: relay.example.org}", "nodeMountGateway."
	untested := flatten(t, the(t).Values)
	for _, c := range []struct{ name, value, conflicting, ours, needs string }{
		{gateway + "sharedFilesystemClaim", "a", "b", "sharedVolume.claimName: a", ""},
		{gateway + "sharedFilesystemMountPath", "/a", "/b", "sharedVolume.mountPath: /a", ""},
		{gateway + "root", "/a", "/b", "agent.root: /a", ""},
		{gateway + "namespace", "a", "b", "namespaces: [a]", ""},
		{gateway + "namespace", `""`, "b", `namespaces: ["*"]`, ""},
		{gateway + "maxMountsPerPod", "1", "2", "agent.maxMountsPerPod: 1", ""},
		{gateway + "maxMountsPerNode", "1", "2", "agent.maxMountsPerNode: 1", ""},
		{gateway + "credentials", "true", "false", "credentials: true", ""},
		{gateway + "localBridges", "true", "false", "kinds.bridge.enabled: true", "credentials: true"},
		{gateway + "buckets", "true", "false", "kinds.bucket.enabled: true", "credentials: true"},
		{gateway + "repositories", "true", "false", "kinds.git.enabled: true", ""},
		{gateway + "cloneTimeoutSeconds", "1", "2", "kinds.git.timeoutSeconds: 1", ""},
		{"driver.allowInsecureRelay", "true", "false", "relay.allowInsecure: true", ""},
	} {
		delete(untested, c.name)
		if must(t, base, c.needs, c.name+": "+c.value).text != must(t, base, c.needs, c.ours).text {
			t.Errorf("%s: %s does not render like %s", c.name, c.value, c.ours)
		}
		_, err := render(t, base, c.needs, c.ours, c.name+": "+c.conflicting)
		wantError(t, err, "two names of one value")
	}
	for name, byDefault := range untested {
		if byDefault == nil && (strings.HasPrefix(name, gateway) || strings.HasPrefix(name, "driver.")) {
			t.Errorf("%s is missing from the table", name)
		}
	}
}

func TestAProfileEnablesWhatItsGuideUsesAndEveryValueOverridesIt(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{
		"{}":                  "controller",
		"profile: datalayer":  "",
		"profile: jupyterhub": "bucket controller credentials",
		"profile: sandboxes":  "controller credentials empty git image persistentVolumeClaim secret",

		"{profile: datalayer, controller.enabled: true}":                                  "controller",
		"{profile: jupyterhub, credentials: false}":                                       "controller",
		"{profile: jupyterhub, nodeMountGateway.buckets: false, kinds.nfs.enabled: true}": "controller credentials nfs",
		"{profile: sandboxes, credentials: false, kinds.git.enabled: false}":              "controller empty image persistentVolumeClaim",
		"{profile: sandboxes, copyOnWrite.enabled: false, kinds.secret.enabled: false, controller.enabled: false, " +
			"kinds.image.enabled: false, kinds.persistentVolumeClaim.enabled: false}": "credentials git",
		"{nodeMountGateway.enabled: false, driver.gatewayOnly: false, relay.host: relay.example.org}": "controller",
	} {
		r := must(t, "sharedVolume.claimName: shared-fs", values)
		config := configIn(t, r)
		enabled := map[string]bool{"credentials": config.Credentials, "controller": strings.Contains(r.text, "/node-mounts-controller]")}
		for _, k := range grant.Kinds() {
			enabled[k.Name] = !k.OnSharedVolume() && config.Enabled(k.Kind)
		}
		maps.DeleteFunc(enabled, func(_ string, on bool) bool { return !on })
		if got := strings.Join(slices.Sorted(maps.Keys(enabled)), " "); got != want {
			t.Errorf("%s enables %q, want %q", values, got, want)
		}
		if slices.ContainsFunc(rights(t, r.objects), func(right string) bool { return strings.Contains(right, " secrets ") }) != config.Credentials {
			t.Errorf("%s: access to Secrets does not follow credentials", values)
		}
	}
}

// Helm removes a key that is set to null, default included. The schema allows that only where it means "empty".
func TestNullIsRefusedByTheSchemaOrMeansEmpty(t *testing.T) {
	t.Parallel()
	const everything = `{profile: sandboxes, sharedVolume: {claimName: shared-fs, keepMounted: true}, driver.gatewayOnly: false, store.url: "s3://acme",
kinds: {bucket: {enabled: true}, bridge: {enabled: true}, nfs: {enabled: true}},
relay: {deploy: true, existingSecret: relay, host: relay.example.org, ingress: {enabled: true}},
monitoring: {podMonitor: true, dashboard: true, prometheusRule: true}}`
	var schema map[string]any
	ok(t, json.Unmarshal(the(t).Schema, &schema))
	keywords, nulls, empties := flatten(t, schema), []string{everything}, []string{everything}
	for name, byDefault := range flatten(t, the(t).Values) {
		keys := strings.Split(name, ".")
		parent := ""
		for _, key := range keys[:len(keys)-1] {
			parent += "properties." + key + "."
		}
		required, inGroup := keywords[parent+"required"].([]any)
		if !inGroup || byDefault == nil || slices.Contains(required, any(keys[len(keys)-1])) {
			continue
		}
		nulls = append(nulls, name+": null")
		switch v := byDefault.(type) {
		case []any:
			empties = append(empties, name+": []")
		case map[string]any:
			for key := range v {
				empties = append(empties, fmt.Sprintf("%s: {%s: null}", name, key))
			}
		default:
			t.Errorf("the schema does not require %s", name)
		}
	}
	removed, emptied := must(t, nulls...), must(t, empties...)
	if !equality.Semantic.DeepEqual(configIn(t, removed), configIn(t, emptied)) {
		t.Errorf("the agent's configuration is %+v", configIn(t, removed))
	}
	// The configuration file omits what is null.
	text := func(r rendered) string {
		return regexp.MustCompile(`\n +(allow|servers): \[\]`).ReplaceAllString(r.text, "")
	}
	if line, got, want := firstDifference(text(removed), text(emptied)); line > 0 || len(nulls) < 30 {
		t.Errorf("with %d values set to null, line %d is %q; if they are empty, it is %q", len(nulls), line, got, want)
	}
	for _, name := range []string{"agent", "agent.root", "kinds.git", "namespaces", "events", "kinds.git.ports"} {
		_, err := render(t, least, name+": null")
		wantError(t, err, "missing property '"+name[strings.LastIndex(name, ".")+1:]+"'")
	}
}

func TestTheSettingsOfDatalayersDocumentationAreAccepted(t *testing.T) {
	t.Parallel()
	const noGateway, noRelay = "mount no grants", "every bridge is refused"
	for values, warning := range map[string]string{
		"nodeMountGateway.enabled: false":                                            noGateway,
		"{nodeMountGateway.enabled: false, profile: sandboxes}":                      noGateway,
		"nodeMountGateway: {localBridges: true, credentials: true}":                  noRelay,
		"{driver.gatewayOnly: false, nodeMountGateway.sharedFilesystemClaim: homes}": noRelay,
		`{nodeMountGateway.repositories: true, monitoring: {annotations: false, prometheusRule: true}, apiServer: {port: 443, cidr: 10.0.0.1/32},
			relay: {port: 9402, cidr: 10.1.0.0/16, namespace: contents, podSelector: {app: bridge}}}`: "",
	} {
		r := must(t, values)
		configIn(t, r) // The agent must accept its configuration too.
		for _, text := range []string{noGateway, noRelay} {
			if strings.Contains(r.notes, text) != (text == warning) {
				t.Errorf("with %s, the notes are:\n%s", values, r.notes)
			}
		}
	}
}

// The objects outlive the switch. If one could be written unchecked meanwhile, it would be obeyed afterwards.
func TestTurningTheGatewayOffKeepsEveryAdmissionPolicy(t *testing.T) {
	t.Parallel()
	const policy, values = "\nkind: ValidatingAdmissionPolicy\n", "{profile: sandboxes, sharedVolume.claimName: shared}"
	want := strings.Count(must(t, values).text, policy)
	if got := strings.Count(must(t, values, "nodeMountGateway.enabled: false").text, policy); got != want || got == 0 {
		t.Errorf("%d of %d policies are left", got, want)
	}
}
