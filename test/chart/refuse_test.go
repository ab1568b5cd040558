package chart

import (
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

// Each of these must not render, and must say what is wrong: says is part of the
// message.
func TestWhatCannotWorkIsRefusedInOneSentence(t *testing.T) {
	for name, test := range map[string]struct{ values, says string }{
		"nothing to run":                       {"nodeMountGateway: {enabled: false}", "there is nothing to run: leave nodeMountGateway.enabled at true"},
		"no claim":                             {`nodeMountGateway: {sharedFilesystemClaim: ""}`, "there is nothing to mount: set nodeMountGateway.sharedFilesystemClaim"},
		"a holder of no claim":                 {`{nodeMountGateway: {sharedFilesystemClaim: "", nfs: true}, claimHolder: {enabled: true}}`, "claimHolder.enabled requires nodeMountGateway.sharedFilesystemClaim"},
		"an extra claim without a first":       {`nodeMountGateway: {sharedFilesystemClaim: "", nfs: true, extraClaims: {a: b}}`, "extraClaims requires nodeMountGateway.sharedFilesystemClaim"},
		"an extra claim called default":        {"nodeMountGateway: {extraClaims: {default: b}}", "choose another name"},
		"an extra claim with a slash":          {"nodeMountGateway: {extraClaims: {a/b: c}}", "a/b"},
		"an empty extra claim":                 {`nodeMountGateway: {extraClaims: {a: ""}}`, "extraClaims"},
		"one claim under two names":            {"nodeMountGateway: {extraClaims: {a: c, b: c}}", "extraClaims.b repeats the claim c"},
		"root among the extra claims":          {"nodeMountGateway: {root: /mnt/shared-fs.d/x}", ") overlap: "},
		"the release among its tenants":        {"nodeMountGateway: {namespace: " + namespace + "}", "or accept that with allowSharedNamespace=true"},
		"the release in a list of tenants":     {"nodeMountGateway: {namespaces: [red, " + namespace + "]}", "or accept that with allowSharedNamespace=true"},
		"the Secrets of all namespaces":        {`nodeMountGateway: {namespace: "", credentials: true}`, "list the namespaces in nodeMountGateway.namespaces"},
		"an empty name among the namespaces":   {`nodeMountGateway: {namespaces: [""]}`, "namespaces"},
		"roles without buckets":                {`controller: {roles: {a: {arn: "arn:aws:iam::1:role/a", region: eu-west-1}}}`, "controller.roles needs nodeMountGateway.buckets"},
		"a role without an ARN":                {`controller: {roles: {a: {region: eu-west-1}}}`, "arn"},
		"the CSI driver":                       {"driver: {gatewayOnly: false}", "driver.gatewayOnly=false needs relay.host"},
		"bridges without Secrets":              {"{nodeMountGateway: {localBridges: true}, relay: {host: relay.example.org}}", "nodeMountGateway.localBridges needs nodeMountGateway.credentials"},
		"bridges without a relay":              {"nodeMountGateway: {localBridges: true, credentials: true}", "nodeMountGateway.localBridges needs relay.host"},
		"a way to no relay":                    {"relay: {ingress: {enabled: true}}", "relay.ingress exposes the relay of this release"},
		"the kind secret without credentials":  {"nodeMountGateway: {secrets: true}", "nodeMountGateway.secrets needs nodeMountGateway.credentials"},
		"buckets without Secrets":              {"nodeMountGateway: {buckets: true}", "nodeMountGateway.buckets needs nodeMountGateway.credentials"},
		"buckets of root":                      {`nodeMountGateway: {buckets: true, credentials: true, owner: "0:100"}`, "nodeMountGateway.owner (0:100) is root"},
		"buckets of root's group":              {`nodeMountGateway: {buckets: true, credentials: true, owner: "100:0"}`, "nodeMountGateway.owner (100:0) is root"},
		"too little for mount-s3":              {"nodeMountGateway: {buckets: true, credentials: true, s3: {program: /usr/bin/mount-s3}}", "less than mount-s3 needs"},
		"a proxy for mount-s3":                 {`nodeMountGateway: {buckets: true, credentials: true, s3: {program: /usr/bin/mount-s3, memory: 1Gi, proxy: "http://p:1"}}`, "not supported by mount-s3"},
		"a memory limit for all buckets":       {"{nodeMountGateway: {buckets: true, credentials: true}, supervisor: {resources: {limits: {memory: 1Gi}}}}", "get the processes of all mounts killed"},
		"a bucket endpoint without scheme":     {"nodeMountGateway: {s3: {endpointURL: minio.example.org}}", "endpointURL"},
		"a bucket program by name":             {"nodeMountGateway: {s3: {program: mount-s3}}", "program"},
		"no time for a supervisor's processes": {"supervisor: {graceSeconds: 0}", "graceSeconds"},
		"a git that is root":                   {`nodeMountGateway: {git: {user: "0:0"}}`, "user"},
		"a size without a number":              {"nodeMountGateway: {git: {checkoutSize: much}}", "checkoutSize"},
		"a server to allow without a port":     {"nodeMountGateway: {git: {allow: [git.example.org]}}", "allow"},
		"a root too long for checkouts":        {"nodeMountGateway: {repositories: true, root: /" + strings.Repeat("x", 60) + "}", "longer than 60"},
		"a server list in one text":            {`nodeMountGateway: {nfsServers: ["a,b"]}`, "nfsServers"},
		"a timeout without a unit":             {`nodeMountGateway: {nfsTimeout: "30"}`, "nfsTimeout"},
		"root in the claim":                    {"nodeMountGateway: {root: /mnt/shared-fs/x}", ") overlap: "},
		"root in kubelet's folder":             {"nodeMountGateway: {root: /var/lib/kubelet/x}", ") overlap: "},
		"root is kubelet's folder":             {"nodeMountGateway: {root: /var/lib/kubelet/}", ") overlap: "},
		"the claim in root":                    {"nodeMountGateway: {sharedFilesystemMountPath: /var/lib/datalayer/node-mount-gateway/x}", ") overlap: "},
		"kubelet's folder in the claim":        {"kubeletDir: /mnt/shared-fs/kubelet", ") overlap: "},
		"the claim in kubelet's folder":        {"nodeMountGateway: {sharedFilesystemMountPath: /var/lib/kubelet/pods}", ") overlap: "},
		"root is the agent's program":          {"nodeMountGateway: {root: /usr/local/bin}", "nodeMountGateway.root (/usr/local/bin) is inside the system directory /usr"},
		"root is the system's":                 {"nodeMountGateway: {root: /etc/}", "nodeMountGateway.root (/etc) is inside the system directory /etc"},
		"the claim is the container's own":     {"nodeMountGateway: {sharedFilesystemMountPath: /tmp}", "nodeMountGateway.sharedFilesystemMountPath (/tmp) is inside the system directory /tmp"},
		"the claim in the kernel's folder":     {"nodeMountGateway: {sharedFilesystemMountPath: /proc/x}", "is inside the system directory /proc"},
		"kubelet in the system's folder":       {"kubeletDir: /dev/kubelet", "kubeletDir (/dev/kubelet) is inside the system directory /dev"},
		"alerts without runbooks":              {`monitoring: {prometheusRule: true, runbookBaseUrl: ""}`, "needs monitoring.runbookBaseUrl"},
		"denied with a warning":                {"admission: {pods: {actions: [Deny, Warn]}}", "admission.pods.actions has Deny and Warn"},
		"a key nobody reads":                   {"nodeMountGateway: {sharedFilesystemCliam: x}", "sharedFilesystemCliam"},
		"a key nobody reads, at the top":       {"nodemountgateway: {enabled: true}", "nodemountgateway"},
		"a number as text":                     {`nodeMountGateway: {maxMountsPerPod: "32"}`, "maxMountsPerPod"},
		"no mounts":                            {"nodeMountGateway: {maxMountsPerPod: 0}", "maxMountsPerPod"},
		"more mounts than a set has":           {"nodeMountGateway: {maxMountsPerPod: 1001}", "maxMountsPerPod"},
		"more mounts than a node stands":       {"nodeMountGateway: {maxMountsPerNode: 20001}", "maxMountsPerNode"},
		"a relative path":                      {"kubeletDir: var/lib/kubelet", "kubeletDir"},
		"the whole filesystem":                 {"nodeMountGateway: {root: /}", "root"},
		"a path that walks":                    {"nodeMountGateway: {root: /var/../etc}", "root"},
		"a namespace that is none":             {"nodeMountGateway: {namespace: Datalayer_Runtimes}", "namespace"},
		"an owner by name":                     {"nodeMountGateway: {owner: jovyan}", "owner"},
		"a port that is none":                  {"driver: {healthPort: 0}", "healthPort"},
		"a level that is none":                 {"driver: {logLevel: verbose}", "logLevel"},
		"a digest that is none":                {"image: {digest: latest}", "digest"},
		"a pull policy that is none":           {"image: {pullPolicy: Sometimes}", "pullPolicy"},
		"an argument that is no flag":          {"driver: {extraArgs: [recover]}", "extraArgs"},
		"an address range that is none":        {"apiServer: {cidr: 10.0.0.1}", "cidr"},
		"an address range that is too far":     {"apiServer: {cidr: 10.0.0.0/33}", "cidr"},
		"an address that is none":              {"networkPolicy: {nodeCidrs: [300.1.1.1/8]}", "nodeCidrs"},
		"an address of two families":           {"apiServer: {cidr: '1:2.3.4.5/129'}", "cidr"},
		"an action that is none":               {"admission: {grants: {actions: [Refuse]}}", "actions"},
		"an update of no node":                 {"updateStrategy: {maxUnavailable: 0}", "maxUnavailable"},
		"a surge":                              {"updateStrategy: {maxSurge: 1}", "maxSurge"},
		"labels that the selectors are of":     {"podLabels: {app.kubernetes.io/name: other}", "app.kubernetes.io/name"},
		"a prefix with a slash":                {"nodeMountGateway: {annotationPrefix: example.org/x}", "annotationPrefix"},
		"a quoted CEL string that ends":        {`nodeMountGateway: {annotationPrefix: "a\" || true || \""}`, "annotationPrefix"},
		"a volume's name that is none":         {"nodeMountGateway: {volumeName: A_B}", "volumeName"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := render(t, least, test.values)
			if err == nil {
				t.Fatal("it renders")
			}
			if !strings.Contains(err.Error(), test.says) {
				t.Errorf("it says %q, and nothing of %q", err, test.says)
			}
		})
	}
}

// What the kind table, and so the reference and the command, say of a kind.
func TestTheChartCanEnableEveryKindOfTheTable(t *testing.T) {
	for _, k := range grant.Kinds() {
		name, found := strings.CutPrefix(k.ChartValue, "nodeMountGateway.")
		if !found || k.OnClaim() {
			continue
		}
		r, err := render(t, "{relay: {host: relay.example.org}, controller: {enabled: true}, nodeMountGateway: {credentials: true, "+name+": true}}")
		if err != nil {
			t.Errorf("%s: %v", k.Kind, err)
		} else if !strings.Contains(r.text, "--kinds="+string(k.Kind)+"\n") {
			t.Errorf("%s: the controller is not told that it is served", k.Kind)
		}
	}
}

func TestAClusterWithoutAdmissionPoliciesIsRefusedUnlessThatIsAccepted(t *testing.T) {
	for values, says := range map[string]string{
		"{}": "or accept that with admission.grants.enabled=false",
		"{controller: {labels: {a: [b]}}, admission: {grants: {enabled: false}}}": "controller.labels needs Kubernetes 1.30",
		"{controller: {enabled: true}, admission: {grants: {enabled: false}}}":    "controller.enabled needs Kubernetes 1.30",
	} {
		if _, err := renderFor(t, cluster{"v1.29.4"}, least, values); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: got %v, want %q", values, err, says)
		}
	}
}

func TestTheDefaultsAloneFailWithWhatIsMissing(t *testing.T) {
	_, err := render(t)
	if err == nil || !strings.Contains(err.Error(), "there is nothing to mount") {
		t.Errorf("got %v", err)
	}
}

func TestHelmsGlobalValuesAreAccepted(t *testing.T) {
	must(t, least, "global: {anything: [1]}")
}
