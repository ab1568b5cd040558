package relay_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/relay"
	"github.com/datalayer/node-mounts/test/await"
)

// issued is the file issued.json of a fixture: what the relay has responded while it wrote its file state.json.
type issued struct {
	// Ada has Bridge. RevokedUser and RevokedBridge have been revoked.
	Ada, RevokedUser      admin.UserToken
	Bridge, RevokedBridge admin.CreateResponse
}

// TestThisReleaseWritesItsRelayState keeps that if tools/add-fixtures has named a directory.
func TestThisReleaseWritesItsRelayState(t *testing.T) {
	output := os.Getenv("FIXTURES_TEST_OUTPUT")
	if output == "" {
		output = t.TempDir()
	}
	synctest.Test(t, func(t *testing.T) {
		await.Expiry(200 * 365 * 24 * time.Hour) // advances the fake clock, so that the fixture does not expire
		s := settings()
		s.StateFile = filepath.Join(output, "state.json")
		r, err := relay.New(s)
		if err != nil {
			t.Fatal(err)
		}
		call := func(token, method, path, body string, response any) {
			request := httptest.NewRequestWithContext(t.Context(), method, path, strings.NewReader(body))
			request.Header.Set("Authorization", "Bearer "+token)
			recorder := httptest.NewRecorder()
			r.ServeHTTP(recorder, request)
			if recorder.Code >= http.StatusMultipleChoices || response != nil && json.Unmarshal(recorder.Body.Bytes(), response) != nil {
				t.Fatalf("%s %s: %d %s", method, path, recorder.Code, recorder.Body)
			}
		}
		var all issued
		call(s.AdminToken, http.MethodPost, admin.UsersPath+"/ada/tokens", "{}", &all.Ada)
		call(s.AdminToken, http.MethodPost, admin.UsersPath+"/eve/tokens", "{}", &all.RevokedUser)
		call(all.Ada.Token, http.MethodPost, admin.Path, `{"folder": "thèse", "mode": "ro", "sandbox_uid": "sandbox"}`, &all.Bridge)
		call(all.Ada.Token, http.MethodPost, admin.Path, "{}", &all.RevokedBridge)
		call(all.Ada.Token, http.MethodDelete, admin.Path+"/"+all.RevokedBridge.UID, "", nil)
		call(s.AdminToken, http.MethodDelete, admin.UsersPath+"/eve/tokens", "", nil)
		text, err := json.MarshalIndent(all, "", "  ")
		if err := errors.Join(err, os.WriteFile(filepath.Join(output, "issued.json"), append(text, '\n'), 0o644)); err != nil {
			t.Fatal(err)
		}
	})
}
