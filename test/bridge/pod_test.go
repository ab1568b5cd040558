package bridge

import (
	"context"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/relay"
	"github.com/datalayer/node-mounts/internal/bridge/share"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/source/localbridge"
	"github.com/datalayer/node-mounts/internal/node/supervisor/supervisortest"
	"github.com/datalayer/node-mounts/test/await"
)

// world is a node that serves folders of laptops, with a relay and a laptop.
type world struct {
	*agenttest.Node
	t       *testing.T
	secrets *agenttest.Secrets
	relay   admin.Client
	ca      []byte // that the relay is trusted by
	bridge  admin.CreateResponse
	dir     string
	stop    context.CancelFunc // stops sharing the folder
}

const (
	relayHost = "127.0.0.1"
	relayKey  = "key"
)

func newWorld(t *testing.T) *world {
	t.Helper()
	r, err := relay.New(relay.Settings{Key: []byte(relayKey), AdminToken: "admin", Log: slog.New(slog.DiscardHandler)})
	must(t, err)
	server := httptest.NewTLSServer(r)
	t.Cleanup(server.Close)
	w := &world{t: t, secrets: &agenttest.Secrets{}, relay: admin.Client{URL: server.URL, Token: "admin", HTTP: server.Client()}, dir: t.TempDir()}
	w.ca = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	must(t, os.WriteFile(filepath.Join(w.dir, "chapter"), []byte("one"), 0o644))
	w.bridge, err = w.relay.Create(t.Context(), admin.CreateRequest{Folder: "thesis"})
	must(t, err)
	w.share()

	supervisor := supervisortest.Start(t).Client()
	w.Node = agenttest.NewNode(t)
	w.Policy.EnabledKinds[grant.KindBridge], w.Policy.Credentials = true, true
	w.StopAgent()
	life, end := context.WithCancel(context.Background())
	t.Cleanup(end)
	log := slog.New(slog.DiscardHandler)
	reader := &secret.Reader{Source: w.secrets}
	w.Secrets, w.Supervisor = reader, supervisor
	w.Runners = map[grant.Kind]delivery.Runner{grant.KindBridge: &localbridge.Runner{
		Program: bridgeProgram(t), RelayHost: relayHost, CA: w.ca, Owners: owners, SandboxOnlySize: 1 << 20,
		Credentials: &credentials.Endpoint{Server: &credentials.Server{Secrets: reader, Log: log}, Listener: supervisor.Listener, Log: log, Context: life},
	}}
	w.Restart()
	return w
}

// bridgeProgram is this test as node-mounts-bridge, where the supervisor's children can execute it.
func bridgeProgram(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile("/proc/self/exe")
	must(t, err)
	at := filepath.Join(t.TempDir(), "node-mounts-bridge")
	must(t, os.WriteFile(at, text, 0o755))
	return at
}

// share shares the folder until the test ends, or stop is called.
func (w *world) share() {
	folder, err := share.New(w.dir, false)
	must(w.t, err)
	must(w.t, folder.SandboxOnly([]string{".venv"}))
	ctx, cancel := context.WithCancel(context.Background())
	w.stop = func() { cancel(); _ = folder.Close() }
	w.t.Cleanup(w.stop)
	bridge := w.bridge // tests replace it
	go func() {
		_ = folder.Run(ctx, func(ctx context.Context) (*conn.Conn, error) {
			return conn.Dial(ctx, w.relay.HTTP, bridge.RelayURL, bridge.ClientToken, conn.RoleClient)
		})
	}()
}

func (w *world) put(p *agenttest.Pod, token, url string) {
	w.secrets.Put(p, secretOf(p), map[string][]byte{admin.KeyMountToken: []byte(token), admin.KeyRelayURL: []byte(url)})
}

func secretOf(p *agenttest.Pod) string { return "bridge-of-" + p.UID }

func (w *world) grant(p *agenttest.Pod) grant.Mount {
	return grant.Mount{Kind: grant.KindBridge, Source: w.bridge.UID, Target: "thesis", Mode: grant.ReadWrite, AllowExec: true, Secret: secretOf(p)}
}

// granted is a running Pod that has the folder.
func (w *world) granted(name string) (*agenttest.Pod, *simnode.Container) {
	w.t.Helper()
	p := w.RunningPod(name)
	c := p.Start(simnode.ContainerOptions{}).AsUser(1000, 100)
	w.put(p, w.bridge.MountToken, w.bridge.RelayURL)
	p.Grant(w.grant(p))
	p.AwaitStatus(isReady)
	return p, c
}

func isReady(st *grant.Status) bool { return st.State == grant.StateReady }

const chapter = simnode.DefaultMountPath + "/thesis/chapter"

// reads waits until a container reads a text, "" for an error.
func reads(t *testing.T, c *simnode.Container, want string) {
	t.Helper()
	await.NoError(t, fmt.Sprintf("the container reads %q", want), func() error {
		text, err := c.ReadFile(chapter)
		if string(text) != want || (err == nil) != (want != "") {
			return fmt.Errorf("it reads %q, %w", text, err)
		}
		return nil
	})
}

func TestAFolderOfALaptopIsInRunningPods(t *testing.T) {
	w := newWorld(t)
	p, c := w.granted("a")
	_, other := w.granted("b")
	reads(t, c, "one")
	must(t, c.WriteFile(chapter, []byte("two"), 0o644))
	if text, err := os.ReadFile(filepath.Join(w.dir, "chapter")); err != nil || string(text) != "two" {
		t.Errorf("the laptop reads %q, %v", text, err)
	}
	reads(t, other, "two")
	w.Restart()
	p.AwaitStatus(isReady)
	if n := w.Metric("granted_total"); n != 0 {
		t.Errorf("a restarted agent remounted %v folders", n)
	}

	w.stop()
	reads(t, c, "")
	must(t, w.Agent.Resync(t.Context()))
	p.AwaitStatus(func(st *grant.Status) bool { return st.Failed["thesis"] == grant.CodeMountDead })
	if n, away := w.Metric("datalayer_local_csi_bridges"), w.Metric("datalayer_local_csi_disconnected"); n != 2 || away == 0 {
		t.Errorf("%v folders are mounted, and %v cannot be reached", n, away)
	}
	w.share()
	reads(t, c, "two")
	must(t, w.Agent.Resync(t.Context()))
	p.AwaitStatus(isReady)

	p.Grant()
	p.AwaitStatus(isReady)
	if _, err := c.Stat(chapter); err == nil {
		t.Error("it is there after it was revoked")
	}
	reads(t, other, "two")
	must(t, w.relay.Revoke(t.Context(), w.bridge.UID))
	if text, err := other.ReadFile(chapter); err == nil {
		t.Errorf("a bridge that was revoked is read: %q", text)
	}
}

// A token expires while the folder is mounted, and its Secret has another one by then.
func TestARenewedTokenTakesEffectWithoutRemounting(t *testing.T) {
	w := newWorld(t)
	_, key, _ := strings.Cut(w.bridge.MountToken, "#")
	expires := time.Now().Add(8 * time.Second).Truncate(time.Second)
	short := relay.Sign([]byte(relayKey), relay.Claims{Bridge: w.bridge.UID, Role: conn.RoleMount, Expires: expires.Unix()}) + "#" + key
	good := w.bridge.MountToken
	w.bridge.MountToken = short
	p, c := w.granted("a")
	reads(t, c, "one")
	w.put(p, good, w.bridge.RelayURL)
	await.Expiry(time.Until(expires))
	w.stop()
	reads(t, c, "")
	w.share()
	reads(t, c, "one")
	if n := w.Metric("granted_total"); n != 1 {
		t.Errorf("%v mounts were made", n)
	}
}

// A tenant may have written the Secret.
func TestNoSecretLeadsToAnotherRelayOrBridge(t *testing.T) {
	w := newWorld(t)
	p := w.RunningPod("a")
	p.Start(simnode.ContainerOptions{})
	url := w.bridge.RelayURL
	for _, c := range []struct{ token, url, message string }{
		{w.bridge.MountToken, strings.Replace(url, relayHost, "localhost", 1), "a relay other than"},
		{w.bridge.MountToken, url + "x", "this bridge"},
		{w.bridge.MountToken, strings.Replace(url, "wss://", "wss://ada@", 1), "only a host and a path"},
		{w.bridge.MountToken, url + "?x", "only a host and a path"},
		{w.bridge.MountToken, strings.Replace(url, "wss://", "ws://", 1), "wss://"},
		{w.bridge.MountToken, "", "is not a URL"},
		{"half", url, "incomplete"},
	} {
		w.put(p, c.token, c.url)
		p.Grant(w.grant(p))
		st := p.AwaitStatus(func(st *grant.Status) bool { return strings.Contains(st.Messages["thesis"], c.message) })
		if st.Failed["thesis"] != grant.CodeSecretRefused || strings.Contains(st.Messages["thesis"], "ada") {
			t.Errorf("%s: %+v", c.url, st)
		}
		p.Grant()
		p.AwaitStatus(isReady)
	}
}
