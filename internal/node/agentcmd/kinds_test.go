package agentcmd

import (
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

func TestExportsAndSecretsAreServedOnlyWhereTheyAreTurnedOn(t *testing.T) {
	for _, on := range []string{"false", "true"} {
		s := settle(t, map[string]string{"node-id": "a", "nfs": on, "credentials": on, "nfs-timeout": "90s"}, nil)
		pol, err := policy(s)
		if err != nil {
			t.Fatal(err)
		}
		if want := on == "true"; pol.EnabledKinds[grant.KindNFS] != want || pol.Credentials != want {
			t.Errorf("%s: nfs %v, credentials %v", on, pol.EnabledKinds[grant.KindNFS], pol.Credentials)
		}
		if !pol.EnabledKinds[grant.KindFiles] || pol.EnabledKinds[grant.KindGit] {
			t.Errorf("%s: serves %v", on, pol.EnabledKinds)
		}
		if e := s.nfsConfig(); e.HostProc != delivery.HostProc || e.SoftTimeout != 90*time.Second || e.Resolve == nil {
			t.Errorf("exports by %+v", e)
		}
	}
}

func TestEveryKindCanBeTurnedOn(t *testing.T) {
	flags := map[string]string{"node-id": "a", "supervisor": "/run/supervisor.sock", "relay-host": "relay.example.org"}
	for _, o := range Options() {
		if o.Type == "true|false" {
			flags[o.Flag] = "true"
		}
	}
	pol, err := policy(settle(t, flags, nil))
	if err != nil {
		t.Fatal(err)
	}
	for _, k := range grant.Kinds() {
		if !pol.EnabledKinds[k.Kind] {
			t.Errorf("%q is not served with everything on: policy does not know %s", k.Kind, k.ChartValue)
		}
	}
}
