package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
)

func TestAnAgentThatServesAnotherNamespaceIsNotWaitedFor(t *testing.T) {
	for serves, refused := range map[string]bool{"runtimes": true, "runtimes,team": true, "mine": false, "runtimes,mine": false, `"*"`: false} {
		ds := verifytest.AgentDaemonSet()
		ds.Spec.Template.Annotations[agentconfig.Annotation] = "namespaces: [" + serves + "]"
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			if strings.HasSuffix(r.URL.Path, "/validatingadmissionpolicies") {
				_ = json.NewEncoder(w).Encode(admissionv1.ValidatingAdmissionPolicyList{Items: []admissionv1.ValidatingAdmissionPolicy{verifytest.GrantsPolicy()}})
				return
			}
			if r.URL.Path != "/apis/apps/v1/namespaces/"+ds.Namespace+"/daemonsets" {
				w.WriteHeader(http.StatusNotFound)
				_ = json.NewEncoder(w).Encode(metav1.Status{Status: metav1.StatusFailure, Reason: metav1.StatusReasonNotFound, Code: http.StatusNotFound})
				return
			}
			_ = json.NewEncoder(w).Encode(appsv1.DaemonSetList{Items: []appsv1.DaemonSet{ds}})
		}))
		t.Cleanup(server.Close)
		clientset, err := kubernetes.NewForConfig(&rest.Config{Host: server.URL})
		if err != nil {
			t.Fatal(err)
		}
		err = (&session{client: clientset}).checkNamespaceServed(t.Context(), "mine")
		message, hint := "no agent serves the namespace mine, only runtimes", "namespaces={"+serves+",mine}"
		if (err != nil) != refused || refused && !strings.Contains(err.Error(), message) || strings.Contains(cmdline.Hint(err), hint) != refused {
			t.Errorf("agents serve %q: %v\nhint: %s", serves, err, cmdline.Hint(err))
		}
	}
}
