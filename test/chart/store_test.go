package chart

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/internal/controller/controllercmd"
)

const (
	inABucket = `{copyOnWrite.enabled: true, store.url: "s3://acme/store"}`
	tokenPath = "/var/run/secrets/kubernetes.io/serviceaccount"
)

// storePods returns the templates of the Pods that have a store proxy.
func storePods(t *testing.T, r rendered) []corev1.PodTemplateSpec {
	t.Helper()
	return []corev1.PodTemplateSpec{agents(t, r).Spec.Template, named[*appsv1.Deployment](t, r.objects, fullname+"-workspaces").Spec.Template}
}

// volumeAt returns the volume that a container has at a path, or the zero value.
func volumeAt(p corev1.PodSpec, c corev1.Container, path string) corev1.Volume {
	for _, m := range c.VolumeMounts {
		if m.MountPath == path {
			return p.Volumes[slices.IndexFunc(p.Volumes, func(v corev1.Volume) bool { return v.Name == m.Name })]
		}
	}
	return corev1.Volume{}
}

func TestTheChartAndTheAgentAcceptTheSameURLs(t *testing.T) {
	t.Parallel()
	const hidden = "hunter2"
	for _, url := range []string{
		"s3://acme/", "gs://acme_1/.node-mounts/Store/", "azblob://acme/a?storage_account=acme1&endpoint=https://a.example.org/acme1",
		"s3://acme/a/b?region=auto&endpoint=http://[::1]:9000/&use_path_style=true", "s3://acme?endpoint=http%3A%2F%2Fminio%3A9000",

		hidden, "https://" + hidden, "s3://" + hidden + ":9000/acme", "s3://ada:" + hidden + "@acme", "s3://acme//" + hidden,
		"s3://acme/a/../" + hidden, "s3://acme/" + hidden + "#", "s3://acme?" + hidden, "s3://acme?region=a&region=" + hidden,
		"s3://acme?region=", "s3://acme?region=$(" + hidden + ")", "s3://acme?use_path_style=" + hidden, "s3://acme?endpoint=" + hidden,
		"s3://acme?endpoint=http://a:" + hidden + "%40h", "s3://acme?region=a\n" + hidden, "gs://acme?endpoint=http://h?s=" + hidden,
		"gs://acme?region=" + hidden, "azblob://acme", "azblob://acme?storage_account=acme&sig=" + hidden,
	} {
		_, invalid := storeurl.Parse(url)
		_, err := render(t, least, fmt.Sprintf("store.url: %q", url))
		if (err == nil) != (invalid == nil) || strings.Contains(fmt.Sprint(err), hidden) {
			t.Errorf("%s: the chart reports %v, and the agent %v", url, err, invalid)
		}
	}
	_, err := render(t, least, `store.sameAs: "s3://ada:`+hidden+`@acme"`)
	wantError(t, err, "store.sameAs is public")
}

func TestAStoreProxyThatCannotWorkIsRefused(t *testing.T) {
	t.Parallel()
	id := fmt.Sprint(*storePods(t, must(t, inABucket))[0].Spec.InitContainers[0].SecurityContext.RunAsUser)
	for values, want := range map[string]string{
		"store.healthPort: 9808":             "store.healthPort is also",
		`kinds.git.user: "7:` + id + `"`:     "the ID " + id,
		`store: {url: "", secretName: keys}`: "store.secretName requires store.url",
	} {
		_, err := render(t, inABucket, values)
		wantError(t, err, want)
	}
	_, err := renderFor(t, cluster{"v1.28.9"}, inABucket)
	wantError(t, err, "store.url needs sidecar containers")
}

func TestOnlyTheUnprivilegedStoreProxyGetsTheCredentials(t *testing.T) {
	t.Parallel()
	r := must(t, inABucket, `{store: {secretName: keys, tokenAudience: a, extraEnv: [{name: HTTPS_PROXY, value: "http://p"}]},
		driver.gatewayOnly: false, relay.host: relay.example.org}`)
	for _, p := range storePods(t, r) {
		proxy := p.Spec.InitContainers[0]
		rights := proxy.SecurityContext
		if *rights.RunAsUser <= 60000 || *rights.AllowPrivilegeEscalation || !slices.Contains(rights.Capabilities.Drop, "ALL") {
			t.Errorf("the store proxy runs with %v", rights)
		}
		for _, m := range proxy.VolumeMounts {
			if !strings.HasPrefix(m.Name, "store-") {
				t.Errorf("the store proxy has the volume %s", m.Name)
			}
		}
		if volumeAt(p.Spec, proxy, tokenPath).EmptyDir == nil {
			t.Error("Kubernetes would add the Pod's token to the store proxy")
		}
		skippedByEKS := strings.Split(p.Annotations["eks.amazonaws.com/skip-containers"], ",")
		skippedByAKS := strings.Split(p.Annotations["azure.workload.identity/skip-containers"], ";")
		for _, c := range p.Spec.Containers {
			if !slices.Contains(skippedByEKS, c.Name) || !slices.Contains(skippedByAKS, c.Name) {
				t.Errorf("a webhook gives %s a token: %v", c.Name, p.Annotations)
			}
			for _, m := range c.VolumeMounts {
				if v := volumeAt(p.Spec, c, m.MountPath); v.Secret != nil || v.Projected != nil {
					t.Errorf("%s has the volume %s", c.Name, v.Name)
				}
			}
			if slices.ContainsFunc(c.Env, func(e corev1.EnvVar) bool { return e.Name == "HTTPS_PROXY" }) {
				t.Errorf("%s has the environment of the store proxy", c.Name)
			}
		}
	}
}

func TestNeitherTheBucketNorItsSecretKeepsAPodFromBeingReady(t *testing.T) {
	t.Parallel()
	for _, p := range storePods(t, must(t, inABucket, "store: {secretName: keys, caConfigMap: ca}")) {
		proxy := p.Spec.InitContainers[0]
		if *proxy.RestartPolicy != corev1.ContainerRestartPolicyAlways || proxy.StartupProbe != nil || proxy.ReadinessProbe != nil {
			t.Errorf("the Pod waits for %v", proxy)
		}
		secret := volumeAt(p.Spec, proxy, "/etc/node-mounts/store").Secret
		ca := volumeAt(p.Spec, proxy, "/etc/node-mounts/store-ca").ConfigMap
		if !*secret.Optional || !*ca.Optional {
			t.Errorf("the Pod needs %v or %v", secret, ca)
		}
	}
}

func TestBothServiceAccountsGetTheWorkloadIdentity(t *testing.T) {
	t.Parallel()
	const key = "azure.workload.identity/client-id"
	r := must(t, inABucket, "{store.serviceAccountAnnotations: {"+key+": id}, agent.serviceAccount.annotations: {other: kept}}")
	for _, p := range storePods(t, r) {
		account := named[*corev1.ServiceAccount](t, r.objects, p.Spec.ServiceAccountName)
		if account.Annotations[key] != "id" || p.Labels["azure.workload.identity/use"] != "true" {
			t.Errorf("%s has %v, and its Pods %v", account.Name, account.Annotations, p.Labels)
		}
	}
	if named[*corev1.ServiceAccount](t, r.objects, fullname).Annotations["other"] != "kept" {
		t.Error("agent.serviceAccount.annotations are lost")
	}
}

func TestWithABucketTheSharedVolumeHoldsNoStore(t *testing.T) {
	t.Parallel()
	r := must(t, inABucket, "{sharedVolume.claimName: homes, store.secretName: keys}")
	for _, v := range storePods(t, r)[1].Spec.Volumes {
		if v.PersistentVolumeClaim != nil {
			t.Errorf("the workspace controller mounts the claim %s", v.PersistentVolumeClaim.ClaimName)
		}
	}
	command := controllercmd.Command()
	ok(t, command.ParseFlags(named[*appsv1.Deployment](t, r.objects, fullname+"-controller").Spec.Template.Spec.Containers[0].Args))
	for flag, want := range map[string]string{"store-url": "s3://acme/store", "store-secret": namespace + "/keys"} {
		if got := command.Flag(flag).Value.String(); got != want {
			t.Errorf("the controller has --%s=%s", flag, got)
		}
	}
}

// mayConnect reports whether the NetworkPolicies let a Pod connect to an address outside the cluster.
func mayConnect(t *testing.T, r rendered, p corev1.PodTemplateSpec, to netip.AddrPort) bool {
	t.Helper()
	contains := func(cidr string) bool { return netip.MustParsePrefix(cidr).Contains(to.Addr()) }
	isPort := func(port networkingv1.NetworkPolicyPort) bool { return port.Port.IntValue() == int(to.Port()) }
	isPeer := func(peer networkingv1.NetworkPolicyPeer) bool {
		return peer.IPBlock != nil && contains(peer.IPBlock.CIDR) && !slices.ContainsFunc(peer.IPBlock.Except, contains)
	}
	for _, policy := range all[*networkingv1.NetworkPolicy](r.objects) {
		for _, rule := range policy.Spec.Egress {
			matchesPeer := len(rule.To) == 0 || slices.ContainsFunc(rule.To, isPeer)
			if matchesPeer && slices.ContainsFunc(rule.Ports, isPort) && selects(t, &policy.Spec.PodSelector, p) {
				return true
			}
		}
	}
	return false
}

func TestTheStoreProxyReachesItsBucketAndOnlyTheMetadataServiceThatItNeeds(t *testing.T) {
	t.Parallel()
	const tls, plain, minio, podIdentity, metadata = "192.0.2.1:443", "192.0.2.1:80", "192.0.2.1:9000", "169.254.170.23:80", "169.254.169.254:80"
	for values, want := range map[string][]string{
		`url: "s3://acme"`:                                       {tls, podIdentity},
		`url: "gs://acme"`:                                       {tls, metadata},
		`url: "gs://acme", secretName: keys`:                     {tls},
		`url: "azblob://acme?storage_account=acme"`:              {tls},
		`url: "s3://acme?endpoint=http://minio", secretName: a`:  {tls, plain},
		`url: "s3://acme?endpoint=http://m:9000", secretName: a`: {tls, minio},
	} {
		r := must(t, inABucket, "{apiServer.cidr: 10.0.0.1/32, store: {"+values+"}}")
		for _, p := range storePods(t, r) {
			for _, to := range []string{tls, plain, minio, podIdentity, metadata} {
				if got := mayConnect(t, r, p, netip.MustParseAddrPort(to)); got != slices.Contains(want, to) {
					t.Errorf("%s: %s may connect to %s: %t", values, p.Spec.ServiceAccountName, to, got)
				}
			}
		}
	}
}

func TestTheNotesWarnIfGitSharesTheStoresIdentity(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]bool{"{}": true, "store.secretName: federation": false, "kinds.git.enabled: false": false} {
		r := must(t, `{profile: sandboxes, store.url: "gs://acme"}`, values)
		if got := strings.Contains(r.notes, "WARNING: GKE's metadata server"); got != want {
			t.Errorf("%s: the notes are\n%s", values, r.notes)
		}
	}
}
