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

func bucketDefaults() bucketSettings {
	return bucketSettings{Settings: bucket.Settings{Program: "/usr/local/bin/node-mounts-s3", PathStyle: true, CacheSize: 1 << 30, Memory: 512 << 20}}
}

func bucketVariables() map[string]string {
	const prefix = "DATALAYER_NODE_MOUNT_GATEWAY_"
	return map[string]string{
		prefix + "SUPERVISOR": "mounts/app=supervisor,x=y", prefix + "BUCKETS": "true", prefix + "BUCKET_PROGRAM": "/usr/bin/mount-s3", prefix + "BUCKET_REGION": "eu-west-1",
		prefix + "BUCKET_ENDPOINT": "https://minio.example.org", prefix + "BUCKET_PATH_STYLE": "false", prefix + "BUCKET_INSECURE": "true",
		prefix + "BUCKET_ALLOW": "Minio.example.org:9000", prefix + "BUCKET_DENY": "10.0.0.0/8", prefix + "BUCKET_PROXY": "http://p:1",
		prefix + "BUCKET_CA_FILE": "/etc/ca.pem", prefix + "BUCKET_CACHE": "2Gi", prefix + "BUCKET_MEMORY": "1Gi",
	}
}

func bucketsOfVariables() bucketSettings {
	return bucketSettings{
		enabled: true, caFile: "/etc/ca.pem", Settings: bucket.Settings{
			Program: "/usr/bin/mount-s3", MountS3: true, Region: "eu-west-1", EndpointURL: "https://minio.example.org", Proxy: "http://p:1", CacheSize: 2 << 30, Memory: 1 << 30,
			Endpoints: bucket.EndpointPolicy{Insecure: true, Allow: []string{"minio.example.org:9000"}, Deny: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}},
		},
	}
}

func bucketFlags() map[string]string {
	return map[string]string{
		"supervisor": "/run/supervisor.sock", "buckets": "0", "bucket-program": "/opt/s3", "bucket-region": "us-west-2", "bucket-endpoint": "https://other",
		"bucket-path-style": "1", "bucket-insecure": "0", "bucket-allow": "a, b:9000", "bucket-deny": "10.1.2.3/16,fd00::1",
		"bucket-proxy": "https://ada:secret@p", "bucket-ca-file": "/other.pem", "bucket-cache": "64Mi", "bucket-memory": "128Mi",
	}
}

func bucketsOfFlags() bucketSettings {
	return bucketSettings{
		caFile: "/other.pem", Settings: bucket.Settings{
			Program: "/opt/s3", Region: "us-west-2", EndpointURL: "https://other", PathStyle: true, Proxy: "https://ada:secret@p", CacheSize: 64 << 20, Memory: 128 << 20,
			Endpoints: bucket.EndpointPolicy{Allow: []string{"a", "b:9000"}, Deny: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16"), netip.MustParsePrefix("fd00::1/128")}},
		},
	}
}

// bucketsOn are the settings of an agent that serves buckets.
func bucketsOn(more map[string]string) map[string]string {
	flags := map[string]string{"node-id": "a", "buckets": "true", "supervisor": "mounts/app=supervisor", "credentials": "true"}
	for flag, v := range more {
		flags[flag] = v
	}
	return flags
}

var errFound = errors.New("it was looked for by its Pods")

func found(context.Context) (net.Conn, error) { return nil, errFound }

func TestBucketsNeedASupervisorAndSecrets(t *testing.T) {
	for flag, off := range map[string]string{"supervisor": "", "credentials": "false"} {
		_, err := resolve(lookup(bucketsOn(map[string]string{flag: off})), lookup(nil))
		if cmdline.ExitCode(err) != cmdline.ExitUsage || !strings.Contains(err.Error(), "--buckets needs --"+flag) || cmdline.Hint(err) == "" {
			t.Errorf("without --%s: %v", flag, err)
		}
	}
}

func TestBucketsAreServedOnlyWhereTheyAreTurnedOn(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
	for _, on := range []string{"false", "true"} {
		s := settle(t, bucketsOn(map[string]string{"buckets": on}), nil)
		pol, err := policy(s)
		if err != nil {
			t.Fatal(err)
		}
		cfg := delivery.Config{Log: slog.New(slog.DiscardHandler)}
		if err := s.configureProcessMounts(t.Context(), &cfg, nil, found); err != nil {
			t.Fatal(err)
		}
		want := on == "true"
		if pol.EnabledKinds[grant.KindCloudStorage] != want || (cfg.Runners[grant.KindCloudStorage] != nil) != want || (cfg.Supervisor != nil) != want {
			t.Errorf("%s: served %v, runners %v, supervisor %v", on, pol.EnabledKinds[grant.KindCloudStorage], cfg.Runners, cfg.Supervisor)
		}
	}
}

func TestTheSupervisorIsFoundByItsPodsOrByItsSocket(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
	for where, byPods := range map[string]bool{"mounts/app=supervisor": true, filepath.Join(t.TempDir(), "supervisor.sock"): false} {
		s := settle(t, bucketsOn(map[string]string{"supervisor": where}), nil)
		cfg := delivery.Config{Log: slog.New(slog.DiscardHandler)}
		if err := s.configureProcessMounts(t.Context(), &cfg, nil, found); err != nil {
			t.Fatal(err)
		}
		_, _, err := cfg.Supervisor.List(t.Context())
		if !errors.Is(err, supervisor.ErrUnavailable) || strings.Contains(err.Error(), errFound.Error()) != byPods {
			t.Errorf("%s: %v", where, err)
		}
	}
}

func runnerOf(t *testing.T, flags map[string]string) (*bucket.Runner, error) {
	t.Helper()
	return settle(t, bucketsOn(flags), nil).bucketRunner(t.Context(), nil)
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
	r, err := runnerOf(t, map[string]string{"bucket-ca-file": ca, "bucket-deny": "10.9.0.0/16", "bucket-insecure": "true"})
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
	if _, err := runnerOf(t, map[string]string{"bucket-ca-file": ca + "-gone"}); err == nil || !strings.Contains(err.Error(), "--bucket-ca-file") {
		t.Errorf("a missing file: %v", err)
	}
	t.Setenv("KUBERNETES_SERVICE_HOST", "api.invalid")
	if _, err := runnerOf(t, nil); err == nil || !strings.Contains(err.Error(), "api.invalid") {
		t.Errorf("an API server that is not known: %v", err)
	}
}

func TestMountS3IsRecognizedByItsName(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
	r, err := runnerOf(t, map[string]string{"bucket-program": "/opt/bin/mount-s3", "bucket-memory": "1Gi"})
	if err != nil || !r.Settings.MountS3 {
		t.Errorf("%v, %v", r, err)
	}
	_, err = runnerOf(t, map[string]string{"bucket-endpoint": "ftp://minio.example.org"})
	if cmdline.ExitCode(err) != cmdline.ExitUsage || !strings.Contains(cmdline.Hint(err), "--bucket") {
		t.Errorf("an endpoint that is none: %v", err)
	}
}

func TestABucketProxysPasswordIsInNoError(t *testing.T) {
	_, err := resolve(lookup(map[string]string{"node-id": "a", "bucket-proxy": "ftp://ada:canary@p"}), lookup(nil))
	if err == nil || strings.Contains(err.Error(), "canary") || !strings.Contains(err.Error(), "--bucket-proxy") {
		t.Errorf("the error is %v", err)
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
