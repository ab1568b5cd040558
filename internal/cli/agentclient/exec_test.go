package agentclient_test

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// server is a cluster whose API server runs commands so.
func server(t *testing.T, serve http.HandlerFunc) *agentclient.Cluster {
	t.Helper()
	s := httptest.NewServer(serve)
	t.Cleanup(s.Close)
	config := &rest.Config{Host: s.URL, Timeout: time.Minute}
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	return &agentclient.Cluster{Client: client, Config: config}
}

func running(t *testing.T, run func(path, container string, command []string) agentclienttest.Result) *agentclient.Cluster {
	t.Helper()
	return server(t, func(w http.ResponseWriter, r *http.Request) { agentclienttest.Exec(w, r, run) })
}

func someAgent() agentclient.Agent {
	return agentclient.Agent{Node: "node-a", Namespace: "agents", Pod: "agent-x", Ready: true}
}

func TestAnAgentIsQueriedByACommandInItsContainer(t *testing.T) {
	view := nodeview.Node{Node: "node-a", Leaked: 2, Pods: []nodeview.Pod{{UID: "u", Name: strings.Repeat("long", 1<<20)}}}
	text, err := json.Marshal(view)
	if err != nil {
		t.Fatal(err)
	}
	c := running(t, func(path, container string, command []string) agentclienttest.Result {
		if path != "/api/v1/namespaces/agents/pods/agent-x/exec" || container != "driver" || !slices.Equal(command, []string{"node-mounts-agent", "gateway"}) {
			return agentclienttest.Result{Code: 1, Stderr: "error: " + path + " " + container + strings.Join(command, " ")}
		}
		return agentclienttest.Result{Stdout: string(text)}
	})
	got, err := c.Describe(t.Context(), someAgent())
	if err != nil || got.Node != "node-a" || got.Leaked != 2 || got.Pods[0].Name != view.Pods[0].Name {
		t.Errorf("%.300v, %v", got, err)
	}
}

func TestAnAgentsErrorIsReturnedWithoutItsHint(t *testing.T) {
	c := running(t, func(string, string, []string) agentclienttest.Result {
		return agentclienttest.Result{Code: 1, Stderr: "error: ask the agent: connection refused\nhint: what\n"}
	})
	_, err := c.Describe(t.Context(), someAgent())
	if err == nil || !strings.Contains(err.Error(), "query the agent in its container: ask the agent: connection refused (") || strings.Contains(err.Error(), "what") {
		t.Errorf("%v", err)
	}
}

func TestAnUndecodableResponseIsAnError(t *testing.T) {
	for name, out := range map[string]string{"nothing": "", "text": "hello", "a cut one": `{"node":"a"`} {
		c := running(t, func(string, string, []string) agentclienttest.Result { return agentclienttest.Result{Stdout: out} })
		if got, err := c.Describe(t.Context(), someAgent()); err == nil || !strings.Contains(err.Error(), "decode") {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func TestAHangingCommandTimesOut(t *testing.T) {
	c := running(t, func(string, string, []string) agentclienttest.Result { return agentclienttest.Result{Hangs: true} })
	got := agentclient.DescribeAll(t.Context(), c, []agentclient.Agent{someAgent()}, 200*time.Millisecond)
	if got[0].Err == nil || !strings.Contains(got[0].Err.Error(), agentclient.ErrTimeout.Error()) {
		t.Errorf("%+v", got)
	}
}

// A server from before WebSockets gets a second request, by SPDY, whose refusal has
// the reason.
func TestAForbiddenExecReturnsErrForbidden(t *testing.T) {
	var upgrades []string
	c := server(t, func(w http.ResponseWriter, r *http.Request) {
		upgrades = append(upgrades, r.Header.Get("Upgrade"))
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusForbidden)
		_ = json.NewEncoder(w).Encode(metav1.Status{
			TypeMeta: metav1.TypeMeta{Kind: "Status", APIVersion: "v1"}, Status: metav1.StatusFailure, Code: http.StatusForbidden,
			Reason: metav1.StatusReasonForbidden, Message: `pods "agent-x" is forbidden: cannot create resource "pods/exec"`,
		})
	})
	_, err := c.Describe(t.Context(), someAgent())
	if !errors.Is(err, agentclient.ErrForbidden) || !strings.Contains(err.Error(), "pods/exec") {
		t.Errorf("%v", err)
	}
	if len(upgrades) != 2 || !strings.EqualFold(upgrades[0], "websocket") || !strings.HasPrefix(strings.ToUpper(upgrades[1]), "SPDY") {
		t.Errorf("asked by %q", upgrades)
	}
}

func TestAServerThatNeverRespondsTimesOut(t *testing.T) {
	silent, end := context.WithCancel(context.Background())
	c := server(t, func(http.ResponseWriter, *http.Request) { <-silent.Done() })
	t.Cleanup(end)
	got := agentclient.DescribeAll(t.Context(), c, []agentclient.Agent{someAgent()}, 200*time.Millisecond)
	if got[0].Err == nil || !strings.Contains(got[0].Err.Error(), agentclient.ErrTimeout.Error()) {
		t.Errorf("%+v", got)
	}
}
