package relay_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/relay"
)

func TestTheRelayServesFromTheStateOfEachRelease(t *testing.T) {
	releases, err := filepath.Glob("testdata/releases/*")
	if err != nil || len(releases) == 0 {
		t.Fatalf("found no release: %v", err)
	}
	for _, release := range releases {
		t.Run(filepath.Base(release), func(t *testing.T) {
			dir := t.TempDir()
			var old issued
			text, err := os.ReadFile(release + "/issued.json")
			if err := errors.Join(err, json.Unmarshal(text, &old), os.CopyFS(dir, os.DirFS(release))); err != nil {
				t.Fatal(err)
			}
			s := settings()
			s.StateFile = filepath.Join(dir, "state.json")
			expectServed(t, start(t, s), old)
			expectServed(t, start(t, s), old) // the first has written the file again
			if text, err := os.ReadFile(s.StateFile); !strings.Contains(string(text), `"version":`) {
				t.Errorf("the state has no version: %s, %v", text, err)
			}
		})
	}
}

func expectServed(t *testing.T, c admin.Client, old issued) {
	var list admin.List
	_, body := request(t, admin.Client{URL: c.URL, Token: old.Ada.Token}, http.MethodGet, "/bridges", "")
	if json.Unmarshal([]byte(body), &list) != nil || len(list.Bridges) != 1 || list.Bridges[0].Bridge != old.Bridge.Bridge {
		t.Fatalf("Ada's bridges are %s, want %+v", body, old.Bridge.Bridge)
	}
	expectStatus(t, http.StatusUnauthorized, admin.Client{URL: c.URL, Token: old.RevokedUser.Token}, http.MethodGet, "/bridges", "")

	// A client adds the key for its peers' encryption, which the relay never sees.
	key := "#" + strings.Repeat("A", 43)
	peersOf := func(b admin.CreateResponse) admin.CreateResponse {
		url := "ws" + strings.TrimPrefix(c.URL, "http") + "/bridges/" + b.UID
		return admin.CreateResponse{RelayURL: url, ClientToken: b.ClientToken + key, MountToken: b.MountToken + key}
	}
	connectBoth(t, peersOf(old.Bridge))
	revoked := peersOf(old.RevokedBridge)
	_, err := conn.Dial(testContext(t), nil, revoked.RelayURL, revoked.MountToken, conn.RoleMount)
	if refused, ok := errors.AsType[*conn.RefusedError](err); !ok || refused.Status != conn.StatusRevoked {
		t.Errorf("the revoked bridge: %v", err)
	}
}

func TestTheStateOfANewerReleaseIsRefusedAndKept(t *testing.T) {
	for _, newer := range []string{`{"version":1000,"shares":{"a":{}}}`, `{"bridges":["a"],"version":1000}`} {
		s := settings()
		s.StateFile = filepath.Join(t.TempDir(), "state.json")
		if err := os.WriteFile(s.StateFile, []byte(newer), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := relay.New(s); err == nil || !strings.Contains(err.Error(), "a newer release") {
			t.Errorf("with %s, the error is %v", newer, err)
		}
		if text, err := os.ReadFile(s.StateFile); string(text) != newer {
			t.Errorf("%s has become %s, %v", newer, text, err)
		}
	}
}
