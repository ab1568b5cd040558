package teams_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/relay"
	"github.com/datalayer/node-mounts/test/await"
)

func awaitClients(t *testing.T, at admin.Client, bridge string, clients int) {
	t.Helper()
	await.Until(t, "the clients of the bridge "+bridge, func() bool {
		state, err := at.State(t.Context(), bridge)
		return err == nil && state.Clients == clients
	})
}

// shareAndKill runs Ada's `node-mounts share --pod`, and kills it when the Pod has its grant.
func (c *cluster) shareAndKill(t *testing.T, at admin.Client, p *corev1.Pod, target string) (bridge string) {
	t.Helper()
	ctx, kill := context.WithCancel(t.Context())
	defer kill()
	cmd := exec.CommandContext(ctx, os.Args[0], "share", t.TempDir(), "--pod", p.Name, "--target", target, "-n", p.Namespace)
	cmd.Env = append(os.Environ(), cliEnv+"=1", "KUBECONFIG="+c.kubeconfig(t, ada()), "NODE_MOUNTS_RELAY="+at.URL, "NODE_MOUNTS_RELAY_TOKEN="+at.Token)
	var output []byte
	ended := make(chan struct{})
	go func() {
		output, _ = cmd.CombinedOutput()
		close(ended)
	}()
	await.Until(t, "the grant of "+target, func() bool {
		select {
		case <-ended:
			t.Fatalf("the share of %s with %s has ended:\n%s", target, p.Name, output)
		default:
		}
		mounts := c.granted(t, p)
		i := slices.IndexFunc(mounts, func(m grant.Mount) bool { return m.Target == target })
		if i >= 0 {
			bridge = mounts[i].Source
		}
		return i >= 0
	})
	awaitClients(t, at, bridge, 1)
	kill()
	<-ended
	awaitClients(t, at, bridge, 0)
	return bridge
}

func killedShares(t *testing.T, c *cluster) {
	r, err := relay.New(relay.Settings{Key: []byte("key"), AdminToken: "admin", Log: slog.New(slog.DiscardHandler)})
	must(t, err)
	server := httptest.NewServer(r)
	defer server.Close()
	defer r.Close()
	at := admin.Client{URL: server.URL, Token: "admin"}
	issued, err := at.IssueToken(t.Context(), "ada", admin.TokenRequest{})
	must(t, err)
	at.Token = issued.Token

	own := c.pod(t, "red", "ada")
	// The client of the oldest share returns, as after a restart of the ingress.
	returned := c.shareAndKill(t, at, own, "returned")
	token := relay.Sign([]byte("key"), relay.Claims{Bridge: returned, Role: conn.RoleClient, Expires: issued.Expires.Unix()}) + "#" + strings.Repeat("A", 43)
	go func() { _, _ = conn.Dial(t.Context(), nil, server.URL+"/bridges/"+returned, token, conn.RoleClient) }()
	awaitClients(t, at, returned, 1)

	for i := range grant.MaxBridges {
		c.shareAndKill(t, at, own, fmt.Sprint("killed-", i))
	}
	if mounts := c.granted(t, own); len(mounts) != grant.MaxBridges {
		t.Errorf("the node agent would refuse this grant: %v", mounts)
	}

	// Together, these shares have more Secrets than Ada may have.
	c.shell(t, `kubectl create role sharer -n red --verb get,list,watch,create --resource pods,pods/exec
		kubectl create rolebinding sharer -n red --role sharer --user ada`, "")
	defer c.shell(t, "kubectl delete -n red role/sharer rolebinding/sharer", "")
	for n := range v1alpha1.MaxBridgeSecrets / grant.MaxBridges {
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: fmt.Sprint("ada-", n), Labels: own.Labels}, Spec: own.Spec}
		must(t, c.admin.Create(t.Context(), p))
		defer func() { must(t, c.admin.Delete(t.Context(), p)) }()
		for i := range grant.MaxBridges {
			c.shareAndKill(t, at, p, fmt.Sprint("killed-", i))
		}
	}
	await.Until(t, "room for more Secrets", func() bool {
		var secrets corev1.SecretList
		must(t, c.admin.List(t.Context(), &secrets, client.InNamespace("red"), client.HasLabels{v1alpha1.BridgeLabel}))
		return len(secrets.Items) < v1alpha1.MaxBridgeSecrets
	})
	if !slices.ContainsFunc(c.granted(t, own), func(m grant.Mount) bool { return m.Target == "returned" }) {
		t.Error("the share whose client had returned was removed")
	}
	must(t, c.admin.DeleteAllOf(t.Context(), &corev1.Secret{}, client.InNamespace("red"), client.HasLabels{v1alpha1.BridgeLabel}))
}
