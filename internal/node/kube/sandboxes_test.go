package kube_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/internal/node/kube"
)

func TestAnOwnerOfAPodCountsOnlyIfItNamesThePodInReturn(t *testing.T) {
	const (
		pods      = "/api/v1/namespaces/ns/pods/"
		sandboxes = "/apis/agents.x-k8s.io/v1beta1/namespaces/ns/sandboxes/"
		claims    = "/apis/extensions.agents.x-k8s.io/v1beta1/namespaces/ns/sandboxclaims/"
	)
	objects := map[string]string{}
	// An object's uid is its kind and its name.
	add := func(path, kind, name, annotations, ownerKind, ownerName, ownerUID string) {
		objects[path+name] = fmt.Sprintf(`{"apiVersion":"v1","kind":%q,"metadata":{"namespace":"ns","name":%q,"uid":"%[1]s-%[2]s","annotations":{%s},
			"ownerReferences":[{"controller":true,"kind":%q,"name":%q,"uid":%q}]},"status":{"sandbox":{"name":"ada"}}}`, kind, name, annotations, ownerKind, ownerName, ownerUID)
	}
	add(claims, "SandboxClaim", "ada", "", "", "", "")
	add(sandboxes, "Sandbox", "ada", "", "SandboxClaim", "ada", "SandboxClaim-ada")
	add(sandboxes, "Sandbox", "mallory", "", "SandboxClaim", "ada", "SandboxClaim-ada")
	add(sandboxes, "Sandbox", "adopter", `"agents.x-k8s.io/pod-name":"warm"`, "", "", "")
	cases := []struct {
		pod, sandbox, sandboxUID string
		want                     []string
	}{
		{"ada", "ada", "Sandbox-ada", []string{"Sandbox-ada", "SandboxClaim-ada"}},
		{"warm", "adopter", "Sandbox-adopter", []string{"Sandbox-adopter"}},
		{"mallory", "mallory", "Sandbox-mallory", []string{"Sandbox-mallory"}},
		{"forged-reference", "ada", "Sandbox-ada", nil},
		{"forged-uid", "forged-uid", "Sandbox-ada", nil},
		{"missing", "missing", "Sandbox-ada", nil},
		{"invalid-name", "../sandboxes/ada", "Sandbox-ada", nil},
	}
	add(sandboxes, "Sandbox", "forged-uid", "", "", "", "")
	for _, c := range cases {
		add(pods, "Pod", c.pod, "", "Sandbox", c.sandbox, c.sandboxUID)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if objects[q.URL.Path] == "" {
			http.NotFound(w, q)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, objects[q.URL.Path])
	}))
	defer server.Close()
	s := kube.Sandboxes{Client: kubernetes.NewForConfigOrDie(&rest.Config{Host: server.URL, QPS: -1})}
	for _, c := range cases {
		if got, err := s.Owners(t.Context(), "ns", c.pod, "Pod-"+c.pod); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, %v; want %q", c.pod, got, err, c.want)
		}
	}
	if got, err := s.Owners(t.Context(), "ns", "ada", "an earlier Pod"); err != nil || got != nil {
		t.Errorf("an earlier Pod of the same name: %q, %v", got, err)
	}
}
