package agentcmd

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"log/slog"
	"maps"
	"math/big"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/node/source/bucket"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
)

var errFound = errors.New("it was looked for by its Pods")

func found(context.Context) (net.Conn, error) { return nil, errFound }

func TestOnlyEnabledKindsGetARunner(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
	for kinds, want := range map[string][]grant.Kind{
		"": nil, "bucket: {enabled: true}": {grant.KindBucket}, "bridge: {enabled: true}": {grant.KindBridge},
	} {
		s := parse(t, "{credentials: true, supervisor: a/b=c, relay: {host: relay}, kinds: {"+kinds+"}}")
		cfg := delivery.Config{Log: slog.New(slog.DiscardHandler)}
		if err := s.configureProcessMounts(t.Context(), &cfg, nil, nil, found); err != nil {
			t.Fatal(err)
		}
		if got := slices.Collect(maps.Keys(cfg.Runners)); !slices.Equal(got, want) || (cfg.Supervisor == nil) != (want == nil) {
			t.Errorf("%q: runners %v, supervisor %v", kinds, got, cfg.Supervisor)
		}
	}
}

func TestTheSupervisorIsFoundByItsPodsOrByItsSocket(t *testing.T) {
	for where, byPods := range map[string]bool{"mounts/app=supervisor": true, filepath.Join(t.TempDir(), "supervisor.sock"): false} {
		s := parse(t, "{driver: {gatewayOnly: false}, relay: {host: relay}, supervisor: "+where+"}")
		cfg := delivery.Config{Log: slog.New(slog.DiscardHandler)}
		if err := s.configureProcessMounts(t.Context(), &cfg, nil, nil, found); err != nil {
			t.Fatal(err)
		}
		_, _, err := cfg.Supervisor.List(t.Context())
		if !errors.Is(err, supervisor.ErrUnavailable) || strings.Contains(err.Error(), errFound.Error()) != byPods {
			t.Errorf("%s: %v", where, err)
		}
	}
}

// runnerOf returns the runner for the given keys of kinds.bucket.
func runnerOf(t *testing.T, keys string) (*bucket.Runner, error) {
	t.Helper()
	return parse(t, "kinds: {bucket: {"+keys+"}}").bucketRunner(t.Context(), nil)
}

func certificate(t *testing.T) []byte {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	about := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, about, about, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func TestASecretCannotPointABucketAtTheNodeOrTheAPIServer(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
	t.Setenv("NODE_IP", "fd00::5")
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, certificate(t), 0o600); err != nil {
		t.Fatal(err)
	}
	r, err := runnerOf(t, "deny: [10.9.0.0/16], insecure: true, caFile: "+ca)
	if err != nil {
		t.Fatal(err)
	}
	for _, denied := range []string{"10.9.0.0/16", "10.96.0.1/32", "fd00::5/128"} {
		if !slices.Contains(r.Settings.Endpoints.Deny, netip.MustParsePrefix(denied)) {
			t.Errorf("a Secret may name %s", denied)
		}
	}
	if !r.Settings.Endpoints.Insecure || !strings.Contains(string(r.Settings.CA), "CERTIFICATE") || r.Settings.MountS3 {
		t.Errorf("%+v", r.Settings.Endpoints)
	}
	if _, err := runnerOf(t, "caFile: /missing"); err == nil || !strings.Contains(err.Error(), "kinds.bucket.caFile") {
		t.Errorf("a missing file: %v", err)
	}
	t.Setenv("KUBERNETES_SERVICE_HOST", "api.invalid")
	if _, err := runnerOf(t, ""); err == nil || !strings.Contains(err.Error(), "api.invalid") {
		t.Errorf("an API server that is not known: %v", err)
	}
}

func TestMountS3IsRecognizedByItsName(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
	r, err := runnerOf(t, "program: /opt/bin/mount-s3, memory: 1Gi")
	if err != nil || !r.Settings.MountS3 {
		t.Errorf("%v, %v", r, err)
	}
	_, err = runnerOf(t, "endpointURL: ftp://minio.example.org")
	if cmdline.ExitCode(err) != cmdline.ExitUsage || !strings.Contains(cmdline.Hint(err), "kinds.bucket") {
		t.Errorf("an endpoint that is none: %v", err)
	}
}

// listed is a supervisor that tells what runs.
type listed struct {
	*supervisor.Client
	info     supervisor.Info
	children []supervisor.Child
	err      error
}

func (l listed) List(context.Context) (supervisor.Info, []supervisor.Child, error) {
	return l.info, l.children, l.err
}

func TestTheViewIncludesTheSupervisor(t *testing.T) {
	if got := (&node{}).supervisorView(t.Context()); got != nil {
		t.Errorf("an agent that needs none tells %+v", got)
	}
	two := []supervisor.Child{{ID: "a"}, {ID: "b", Exit: &supervisor.Exit{}}}
	for name, c := range map[string]struct {
		supervisor listed
		want       nodeview.Supervisor
	}{
		"there": {
			listed{info: supervisor.Info{Instance: "i", Version: "v1"}, children: two},
			nodeview.Supervisor{Reachable: true, Version: "v1", Instance: "i", Children: 1},
		},
		"not there": {listed{err: errFound}, nodeview.Supervisor{Reason: errFound.Error()}},
	} {
		got := (&node{supervisor: c.supervisor}).supervisorView(t.Context())
		if got == nil || *got != c.want {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
