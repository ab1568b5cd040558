package bridge

import (
	"context"
	"encoding/base64"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
)

// owners is a fake of the API lookup: every Pod whose name begins with "ada" belongs to one Sandbox.
func owners(_ context.Context, _, name, _ string) ([]string, error) {
	if strings.HasPrefix(name, "ada") {
		return []string{"uid-of-adas-sandbox"}, nil
	}
	return nil, nil
}

// bind replaces the bridge with one that is bound to a sandbox.
func (w *world) bind(sandbox string) {
	w.t.Helper()
	w.stop()
	var err error
	w.bridge, err = w.relay.Create(w.t.Context(), admin.CreateRequest{Folder: "thesis", Sandbox: sandbox})
	must(w.t, err)
	w.share()
}

// unbound is a mount token from which the sandbox has been removed.
func unbound(t *testing.T, token string) string {
	t.Helper()
	first, rest, _ := strings.Cut(token, ".")
	claims, err := base64.RawURLEncoding.DecodeString(first)
	must(t, err)
	return base64.RawURLEncoding.EncodeToString([]byte(strings.Replace(string(claims), "sandbox_uid", "other", 1))) + "." + rest
}

func TestABoundBridgeIsGrantedOnlyToItsSandbox(t *testing.T) {
	w := newWorld(t)
	mallory := w.RunningPod("mallory")
	mallory.Start(simnode.ContainerOptions{})
	refused := func(token, message string) {
		t.Helper()
		w.put(mallory, token, w.bridge.RelayURL)
		mallory.Grant(w.grant(mallory))
		st := mallory.AwaitStatus(func(st *grant.Status) bool { return isReady(st) || st.Failed["thesis"] == grant.CodeSecretRefused })
		if !strings.Contains(st.Messages["thesis"], message) {
			t.Errorf("another sandbox: %+v", st)
		}
		mallory.Grant()
		mallory.AwaitStatus(isReady)
	}

	w.bind("uid-of-adas-sandbox")
	w.granted("ada")
	w.granted("ada-resumed") // a Pod with another uid
	refused(w.bridge.MountToken, "bound to another sandbox")
	refused(unbound(t, w.bridge.MountToken), "the token is not valid")

	w.bind("elsewhere/mallory")
	refused(w.bridge.MountToken, "bound to another sandbox")
	for _, sandbox := range []string{"sandboxes/mallory", mallory.UID} {
		w.bind(sandbox)
		w.put(mallory, w.bridge.MountToken, w.bridge.RelayURL)
		mallory.Grant(w.grant(mallory))
		mallory.AwaitStatus(isReady)
	}
}

func TestABoundBridgeIsAVolumeOnlyOfItsSandbox(t *testing.T) {
	k := newKubelet(t)
	for sandbox, attribute := range map[string]string{"uid-of-adas-sandbox": "uid-of-adas-sandbox", "sandboxes/ada": "ada"} {
		k.bind(sandbox)
		ada, mallory := k.volume("ada", grant.ReadWrite), k.volume("mallory", grant.ReadWrite)
		refused := func(what string) {
			t.Helper()
			if _, err := k.NodePublishVolume(t.Context(), mallory); status.Code(err) != codes.PermissionDenied || !strings.Contains(err.Error(), "another sandbox") {
				t.Errorf("%s, %s: %v", sandbox, what, err)
			}
		}
		ada.VolumeContext["sandbox-uid"] = "bob"
		if _, err := k.NodePublishVolume(t.Context(), ada); status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s, with the attribute of another sandbox: %v", sandbox, err)
		}
		ada.VolumeContext["sandbox-uid"], mallory.VolumeContext["sandbox-uid"] = attribute, attribute
		refused("before it is mounted")
		k.publish(ada)
		refused("once it is mounted") // the relay does not see a second volume
		mallory.Secrets[admin.KeyMountToken] = unbound(t, k.bridge.MountToken)
		refused("with an altered token")
		k.unpublish(ada)
	}
}
