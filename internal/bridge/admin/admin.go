// Package admin is the client of a relay's admin API, which manages bridges and user tokens. It
// also holds the constants that node-mounts-bridge shares with the node agent.
package admin

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"
)

// The URL paths of the bridges and of the users in the admin API.
const (
	Path      = "/api/contents/v1/bridges"
	UsersPath = "/api/contents/v1/users"
)

// Keys of the Secret that the grant of a bridge refers to.
const (
	KeyMountToken = "mount-token"
	KeyRelayURL   = "relay-url"
)

// TokenVariable is the environment variable that passes the mount token to node-mounts-bridge. With
// --token-url it holds the Authorization header for that URL instead. It is not a flag because any
// user can read a process's arguments.
const TokenVariable = "NODE_MOUNTS_BRIDGE_TOKEN"

// TokenResponse is the JSON body that the --token-url endpoint returns.
type TokenResponse struct{ Token string }

// Exit statuses of node-mounts-bridge, in addition to those of package cmdline.
const (
	ExitNoFUSE  = 3
	ExitRefused = 4 // the relay refused the connection
	ExitRevoked = 5 // the bridge was revoked or has expired
)

// Bridge is a folder that a user shares with a sandbox until it expires or is revoked.
type Bridge struct {
	UID     string    `json:"bridge_uid"`
	Folder  string    `json:"folder"` // a display name, chosen by the owner
	Owner   string    `json:"owner,omitempty"`
	Sandbox string    `json:"sandbox_uid"`
	Mode    string    `json:"mode"` // ro or rw
	Expires time.Time `json:"expires"`
}

// CreateRequest describes the bridge to create.
type CreateRequest struct {
	Folder string `json:"folder"`
	// Owner is the user who may list and revoke the bridge, and whose limits it counts against. All
	// bridges without one count as one person's. With a user token it is always the token's user.
	Owner string `json:"owner,omitempty"`
	// Sandbox binds the bridge: the uid of a Pod, a Sandbox or a SandboxClaim, or a Pod's NAMESPACE/NAME.
	// "": any Pod that has the token can mount it.
	Sandbox    string `json:"sandbox_uid"`
	Mode       string `json:"mode"`       // ro or rw; "": rw
	TTLSeconds int64  `json:"expires_in"` // 0 means one day
	// BaseURL is the address at which the caller reaches the relay, which a proxy may hide from the
	// relay. [Client.Create] sets it.
	BaseURL string `json:"base_url,omitempty"`
}

// CreateResponse is a new bridge, with the tokens and the URL that its peers connect with.
type CreateResponse struct {
	Bridge
	TTLSeconds  int64  `json:"expires_in"` // less than requested if the user token expires earlier
	ClientToken string `json:"client_token"`
	MountToken  string `json:"mount_token"`
	RelayURL    string `json:"relay_url"`
}

// State is a bridge and its current connections to the relay.
type State struct {
	Bridge
	Clients int `json:"clients"` // from the computer that shares the folder
	Mounts  int `json:"mounts"`  // from mounts
	// Abandoned is set if the computer that shares the folder seems to be gone. The bridge still works if it returns,
	// unless its owner has needed its place for a new one.
	Abandoned *Abandonment `json:"abandoned,omitempty"`
}

// Abandonment says how the client of a bridge has left.
type Abandonment struct {
	Since time.Time `json:"since"`
	// HungUp is set if the client's side closed its connections, as when a process is killed. Otherwise it
	// fell silent, as a sleeping laptop does, or has never connected.
	HungUp bool `json:"hung_up"`
}

// FirstAbandoned returns the bridge to replace first: the one whose client hung up longest ago, or else the one that
// was abandoned longest ago.
func FirstAbandoned(bridges []State) (uid string, found bool) {
	var first *Abandonment
	for _, b := range bridges {
		if b.Abandoned == nil {
			continue
		}
		if first == nil || b.Abandoned.precedes(first) {
			uid, first = b.UID, b.Abandoned
		}
	}
	return uid, first != nil
}

func (a *Abandonment) precedes(other *Abandonment) bool {
	if a.HungUp != other.HungUp {
		return a.HungUp
	}
	return a.Since.Before(other.Since)
}

// List holds the bridges that the caller may see, sorted by owner and folder.
type List struct {
	Bridges []State `json:"bridges"`
}

// TokenRequest describes the user token to issue.
type TokenRequest struct {
	TTLSeconds int64 `json:"expires_in"` // 0 means 90 days
}

// UserToken is a token that creates, lists and revokes the bridges of one user.
type UserToken struct {
	User    string    `json:"user"`
	Token   string    `json:"token"`
	Expires time.Time `json:"expires"`
}

// Client calls the admin API of a relay. A nil HTTP means [http.DefaultClient].
type Client struct {
	URL   string // https://HOST
	Token string // a user token or the admin token
	HTTP  *http.Client
}

// maxResponseSize is in bytes. It allows for the list of all bridges.
const maxResponseSize = 64 << 20

// Create creates a bridge. It generates the pre-shared key locally and appends it to both tokens,
// so the relay never sees it.
func (c Client) Create(ctx context.Context, request CreateRequest) (CreateResponse, error) {
	var created CreateResponse
	request.BaseURL = c.URL
	if err := c.do(ctx, http.MethodPost, Path, request, &created); err != nil {
		return created, fmt.Errorf("create a bridge: %w", err)
	}
	if err := created.check(); err != nil {
		return CreateResponse{}, fmt.Errorf("create a bridge: %w", err)
	}
	// These become the target and the mode of a mount, which the relay must not choose.
	created.Folder = request.Folder
	created.Mode = cmp.Or(request.Mode, "rw")
	key := make([]byte, 32)
	_, _ = rand.Read(key) // it never fails
	text := "#" + base64.RawURLEncoding.EncodeToString(key)
	created.ClientToken += text
	created.MountToken += text
	return created, nil
}

var (
	validName     = regexp.MustCompile(`^\w[\w.-]*$`)
	validRelayURL = regexp.MustCompile(`^wss?://[\pL\pN_.~%:/@\[\]+=,-]+$`)
)

// check refuses a response with characters that a shell would interpret. Users paste these fields into a
// shell together with the pre-shared key, so a compromised relay could otherwise steal or replace that key.
func (r CreateResponse) check() error {
	const advice = "do not use this relay, and report it to its admin"
	for field, value := range map[string]string{"bridge_uid": r.UID, "client_token": r.ClientToken, "mount_token": r.MountToken} {
		if !validName.MatchString(value) {
			return fmt.Errorf("the response has an invalid %s: %s", field, advice)
		}
	}
	if !validRelayURL.MatchString(r.RelayURL) {
		return fmt.Errorf("the response has the invalid relay_url %.200q: %s", r.RelayURL, advice)
	}
	return nil
}

// Revoke revokes a bridge. When it returns nil, no file can be read through the bridge.
func (c Client) Revoke(ctx context.Context, uid string) error {
	if err := c.do(ctx, http.MethodDelete, Path+"/"+url.PathEscape(uid), nil, nil); err != nil {
		return fmt.Errorf("revoke the bridge: %w", err)
	}
	return nil
}

// State returns a bridge and its connection counts.
func (c Client) State(ctx context.Context, uid string) (s State, err error) {
	err = c.do(ctx, http.MethodGet, Path+"/"+url.PathEscape(uid), nil, &s)
	return s, err
}

// List returns the bridges of the token's user, or all for the admin token.
func (c Client) List(ctx context.Context) (List, error) {
	var list List
	if err := c.do(ctx, http.MethodGet, Path, nil, &list); err != nil {
		return list, fmt.Errorf("list the bridges: %w", err)
	}
	return list, nil
}

// IssueToken issues a token for a user, whose earlier tokens stay valid. It needs the admin token.
func (c Client) IssueToken(ctx context.Context, user string, request TokenRequest) (UserToken, error) {
	var issued UserToken
	if err := c.do(ctx, http.MethodPost, tokensPath(user), request, &issued); err != nil {
		return issued, fmt.Errorf("issue a token: %w", err)
	}
	return issued, nil
}

// RevokeTokens revokes all tokens and bridges of a user. It needs the admin token.
func (c Client) RevokeTokens(ctx context.Context, user string) error {
	if err := c.do(ctx, http.MethodDelete, tokensPath(user), nil, nil); err != nil {
		return fmt.Errorf("revoke the tokens: %w", err)
	}
	return nil
}

func tokensPath(user string) string { return UsersPath + "/" + url.PathEscape(user) + "/tokens" }

// do sends in as JSON, and decodes the response into out unless out is nil.
func (c Client) do(ctx context.Context, method, path string, in, out any) error {
	text, err := json.Marshal(in)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, method, strings.TrimRight(c.URL, "/")+path, bytes.NewReader(text))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+c.Token)
	client := cmp.Or(c.HTTP, http.DefaultClient)
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err = io.ReadAll(io.LimitReader(resp.Body, maxResponseSize))
	if err != nil {
		return fmt.Errorf("read the relay's response: %w", err)
	}
	if resp.StatusCode >= http.StatusMultipleChoices {
		var failure struct{ Error string }
		err := json.Unmarshal(text, &failure)
		if err != nil || failure.Error == "" {
			return fmt.Errorf("the server is not a relay: %s", resp.Status)
		}
		return errors.New(failure.Error)
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(text, out); err != nil {
		return errors.New("the server is not a relay")
	}
	return nil
}
