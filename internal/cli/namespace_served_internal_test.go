package cli

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
)

// The API server here has the agents' DaemonSet, and no Pod: a wait that starts
// fails because the Pod does not exist.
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
		names := grant.NamesFor("")
		s := &session{client: clientset, core: clientset.CoreV1(), names: names, grants: client.New(clientset.CoreV1(), names)}
		cmd := &cobra.Command{}
		cmd.SetOut(io.Discard)
		cmd.SetContext(t.Context())
		asked := client.Request{PodRef: client.PodRef{Namespace: "mine", Name: "p"}, Hash: "h", Annotation: set(t, grant.Mount{Source: "x", Target: "x", Mode: grant.ReadOnly})}
		err = s.waitAndPrint(t.Context(), cmd, formatTable, expectation{request: asked, timeout: time.Minute})
		if err == nil {
			t.Fatalf("%q: no error", serves)
		}
		message, hint := "no agent serves the namespace mine, only runtimes", "namespaces={"+serves+",mine}"
		if strings.Contains(err.Error(), message) != refused || strings.Contains(cmdline.Hint(err), hint) != refused {
			t.Errorf("agents serve %q: %v\nhint: %s", serves, err, cmdline.Hint(err))
		}
	}
}
