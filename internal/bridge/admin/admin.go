// Package admin makes and revokes bridges at a relay, with its admin token.
package admin

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// Path is where a relay has its bridges.
const Path = "/api/contents/v1/bridges"

// Keys of the Secret that a grant of a bridge names.
const (
	KeyMountToken = "mount-token"
	KeyRelayURL   = "relay-url"
)

// TokenVariable has the mount's token for node-mounts-bridge, or what opens the URL that has it:
// arguments are for all to read.
const TokenVariable = "NODE_MOUNTS_BRIDGE_TOKEN"

// TokenResponse is what such a URL answers.
type TokenResponse struct{ Token string }

// Exit statuses of node-mounts-bridge, beside those of every program here.
const (
	ExitNoFUSE  = 3
	ExitRefused = 4 // by the relay
	ExitRevoked = 5 // the folder is not shared any more
)

// Bridge is a folder that somebody shares with one sandbox, until it is revoked.
type Bridge struct {
	UID     string    `json:"bridge_uid"`
	Folder  string    `json:"folder"` // what its owner calls it
	Owner   string    `json:"owner,omitempty"`
	Sandbox string    `json:"sandbox_uid"`
	Mode    string    `json:"mode"` // ro or rw
	Expires time.Time `json:"expires"`
}

// CreateRequest is what a bridge is asked for with.
type CreateRequest struct {
	Folder string `json:"folder"`
	Owner  string `json:"owner,omitempty"` // who shares it, for the relay's limits; "" is one person too
	// Sandbox binds the bridge: the uid of a Pod, a Sandbox or a SandboxClaim, or a Pod's NAMESPACE/NAME.
	// "": any Pod that has the token can mount it.
	Sandbox    string `json:"sandbox_uid"`
	Mode       string `json:"mode"`       // ro or rw; "": rw
	TTLSeconds int64  `json:"expires_in"` // in seconds; 0: a day
}

// CreateResponse is a bridge with what both ends need.
type CreateResponse struct {
	Bridge
	ClientToken string `json:"client_token"`
	MountToken  string `json:"mount_token"`
	RelayURL    string `json:"relay_url"`
}

// State is what is known of a bridge.
type State struct {
	Bridge
	Clients int `json:"clients"` // connections of who shares the folder
	Mounts  int `json:"mounts"`  // and of who mounts it
}

// Client asks a relay.
type Client struct {
	URL   string // https://HOST
	Token string
	HTTP  *http.Client
}

// maxResponseSize is in bytes.
const maxResponseSize = 64 << 10

// Create makes a bridge. The relay never sees the key that both tokens end in.
func (c Client) Create(ctx context.Context, request CreateRequest) (CreateResponse, error) {
	var created CreateResponse
	if err := c.do(ctx, http.MethodPost, "", request, &created); err != nil {
		return created, fmt.Errorf("make a bridge: %w", err)
	}
	key := make([]byte, 32)
	_, _ = rand.Read(key) // it never fails
	text := "#" + base64.RawURLEncoding.EncodeToString(key)
	created.ClientToken += text
	created.MountToken += text
	return created, nil
}

// Revoke ends a bridge. When it returns, nothing can be read there any more.
func (c Client) Revoke(ctx context.Context, uid string) error {
	if err := c.do(ctx, http.MethodDelete, "/"+uid, nil, nil); err != nil {
		return fmt.Errorf("revoke the bridge: %w", err)
	}
	return nil
}

// State says who is connected.
func (c Client) State(ctx context.Context, uid string) (s State, err error) {
	return s, c.do(ctx, http.MethodGet, "/"+uid, nil, &s)
}

func (c Client) do(ctx context.Context, method, path string, in, out any) error {
	text, err := json.Marshal(in)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, method, strings.TrimRight(c.URL, "/")+Path+path, bytes.NewReader(text))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+c.Token)
	client := c.HTTP
	if client == nil {
		client = http.DefaultClient
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err = io.ReadAll(io.LimitReader(resp.Body, maxResponseSize))
	if err != nil {
		return err
	}
	if resp.StatusCode >= http.StatusMultipleChoices {
		var failure struct{ Error string }
		if json.Unmarshal(text, &failure) != nil || failure.Error == "" {
			return fmt.Errorf("what answers there is no relay: %s", resp.Status)
		}
		return errors.New(failure.Error)
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(text, out); err != nil {
		return errors.New("what answers there is no relay")
	}
	return nil
}
