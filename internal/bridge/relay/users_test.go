package relay_test

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

// request calls the API with c's token, and returns the response's status and body.
func request(t *testing.T, c admin.Client, method, path, body string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, c.URL+"/api/contents/v1"+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+c.Token)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

// asUser returns a client with a new token for the user.
func asUser(t *testing.T, c admin.Client, user, seconds string) admin.Client {
	t.Helper()
	status, body := request(t, c, http.MethodPost, "/users/"+user+"/tokens", `{"expires_in":`+seconds+`}`)
	var issued struct{ Token string }
	if status != http.StatusCreated || json.Unmarshal([]byte(body), &issued) != nil {
		t.Fatalf("issue a token: %d %s", status, body)
	}
	c.Token = issued.Token
	return c
}

func expectStatus(t *testing.T, want int, c admin.Client, method, path, body string) {
	t.Helper()
	if status, text := request(t, c, method, path, body); status != want {
		t.Errorf("%s %s: %d %s, want %d", method, path, status, text, want)
	}
}

func TestAUserReachesOnlyTheirOwnBridges(t *testing.T) {
	s := settings()
	s.Limits.BridgesPerOwner = 1
	c := start(t, s)
	ada, bob := asUser(t, c, "ada", "0"), asUser(t, c, "bob", "0")
	bobs, err := bob.Create(t.Context(), admin.CreateRequest{Owner: "ada"})
	if err != nil || bobs.Owner != "bob" {
		t.Fatalf("bob's bridge belongs to %q: %v", bobs.Owner, err)
	}
	expectStatus(t, http.StatusTooManyRequests, bob, http.MethodPost, "/bridges", `{"owner":"carl"}`)
	adas := bridge(t, ada)

	for _, method := range []string{http.MethodGet, http.MethodDelete} {
		status, body := request(t, bob, method, "/bridges/"+adas.UID, "")
		if _, none := request(t, bob, method, "/bridges/none", ""); status != http.StatusNotFound || body != none {
			t.Errorf("%s of another user's bridge: %d %s", method, status, body)
		}
	}
	if _, list := request(t, bob, http.MethodGet, "/bridges", ""); !strings.Contains(list, bobs.UID) || strings.Contains(list, adas.UID) {
		t.Errorf("bob's list: %s", list)
	}
	if _, list := request(t, c, http.MethodGet, "/bridges", ""); !strings.Contains(list, bobs.UID) || !strings.Contains(list, adas.UID) {
		t.Errorf("the admin's list: %s", list)
	}
	expectStatus(t, http.StatusNoContent, ada, http.MethodDelete, "/bridges/"+adas.UID, "")
	expectStatus(t, http.StatusNoContent, c, http.MethodDelete, "/bridges/"+bobs.UID, "")
}

func TestATokenServesOnlyItsOwnPurpose(t *testing.T) {
	c := start(t, settings())
	ada := asUser(t, c, "ada", "0")
	b := bridge(t, ada)
	expectStatus(t, http.StatusForbidden, ada, http.MethodPost, "/users/ada/tokens", "{}")
	expectStatus(t, http.StatusForbidden, ada, http.MethodDelete, "/users/bob/tokens", "")
	expectStatus(t, http.StatusBadRequest, c, http.MethodPost, "/users/Ada@example.org/tokens", "{}")
	expectStatus(t, http.StatusBadRequest, c, http.MethodPost, "/users/ada/tokens", `{"expires_in":18446744075}`) // overflows to 1.3 s

	mount, key, _ := strings.Cut(b.MountToken, "#")
	client, _, _ := strings.Cut(b.ClientToken, "#")
	bobsClaims, _, _ := strings.Cut(asUser(t, c, "bob", "0").Token, ".")
	_, adasSignature, _ := strings.Cut(ada.Token, ".")
	for _, token := range []string{"", mount, client, bobsClaims + "." + adasSignature} {
		expectStatus(t, http.StatusUnauthorized, admin.Client{URL: c.URL, Token: token}, http.MethodGet, "/bridges", "")
	}
	for _, token := range []string{ada.Token, c.Token} {
		for _, role := range []conn.Role{conn.RoleClient, conn.RoleMount, ""} {
			_, err := conn.Dial(testContext(t), nil, b.RelayURL, token+"#"+key, role)
			if refused, ok := errors.AsType[*conn.RefusedError](err); !ok || refused.Status != conn.StatusInvalidToken {
				t.Errorf("an API token in the role %q: %v", role, err)
			}
		}
	}
}

func TestAUserTokenExpiresAndNoBridgeOutlivesIt(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), start(t, settings())
	ada := asUser(t, c, "ada", "3")
	longer := asUser(t, c, "ada", "0")
	b := bridge(t, ada)
	if _, _, err := enter(t, b, b.ClientToken, conn.RoleClient).Read(ctx); err == nil || ctx.Err() != nil {
		t.Fatalf("the bridge outlives the token: %v", err)
	}
	expectStatus(t, http.StatusUnauthorized, ada, http.MethodGet, "/bridges", "")
	expectStatus(t, http.StatusOK, longer, http.MethodGet, "/bridges", "")
}

func TestRevokingAUsersTokensIsPermanentAndEndsTheirBridges(t *testing.T) {
	s := settings()
	s.StateFile = filepath.Join(t.TempDir(), "bridges.json")
	c := start(t, s)
	ada, bob := asUser(t, c, "ada", "0"), asUser(t, c, "bob", "0")
	adas, bobs := bridge(t, ada), bridge(t, bob)
	client := enter(t, adas, adas.ClientToken, conn.RoleClient)
	expectStatus(t, http.StatusNoContent, c, http.MethodDelete, "/users/ada/tokens", "")
	expectStatus(t, http.StatusNotFound, c, http.MethodDelete, "/users/ada/tokens", "")
	if err := readEvent(testContext(t), client, conn.EventRevoked); err != nil {
		t.Errorf("the client was not notified: %v", err)
	}

	restarted := start(t, s)
	ada.URL, bob.URL = restarted.URL, restarted.URL
	expectStatus(t, http.StatusNotFound, asUser(t, restarted, "ada", "0"), http.MethodGet, "/bridges/"+adas.UID, "")
	expectStatus(t, http.StatusUnauthorized, ada, http.MethodGet, "/bridges", "")
	expectStatus(t, http.StatusOK, bob, http.MethodGet, "/bridges/"+bobs.UID, "")
}
