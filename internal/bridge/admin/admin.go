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

// Token is what such a URL answers.
type Token struct{ Token string }

// Exit statuses of node-mounts-bridge, beside those of every program here.
const (
	ExitNoFUSE  = 3
	ExitRefused = 4 // by the relay
	ExitEnded   = 5 // the folder is not shared any more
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

// Wanted is what a bridge is asked for with.
type Wanted struct {
	Folder string `json:"folder"`
	Owner  string `json:"owner,omitempty"` // who shares it, for the relay's limits; "" is one person too
	// Sandbox binds the bridge: the uid of a Pod, a Sandbox or a SandboxClaim, or a Pod's NAMESPACE/NAME.
	// "": any Pod that has the token can mount it.
	Sandbox string `json:"sandbox_uid"`
	Mode    string `json:"mode"`       // ro or rw; "": rw
	Life    int64  `json:"expires_in"` // in seconds; 0: a day
}

// Made is a bridge with what both ends need.
type Made struct {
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

// longestAnswer is in bytes.
const longestAnswer = 64 << 10

// Make makes a bridge. The relay never sees the key that both tokens end in.
func (c Client) Make(ctx context.Context, w Wanted) (Made, error) {
	var m Made
	if err := c.ask(ctx, http.MethodPost, "", w, &m); err != nil {
		return m, fmt.Errorf("make a bridge: %w", err)
	}
	key := make([]byte, 32)
	_, _ = rand.Read(key) // it never fails
	text := "#" + base64.RawURLEncoding.EncodeToString(key)
	m.ClientToken += text
	m.MountToken += text
	return m, nil
}

// Revoke ends a bridge. When it returns, nothing can be read there any more.
func (c Client) Revoke(ctx context.Context, uid string) error {
	if err := c.ask(ctx, http.MethodDelete, "/"+uid, nil, nil); err != nil {
		return fmt.Errorf("revoke the bridge: %w", err)
	}
	return nil
}

// State says who is connected.
func (c Client) State(ctx context.Context, uid string) (s State, err error) {
	return s, c.ask(ctx, http.MethodGet, "/"+uid, nil, &s)
}

func (c Client) ask(ctx context.Context, method, path string, question, answer any) error {
	text, err := json.Marshal(question)
	if err != nil {
		return err
	}
	q, err := http.NewRequestWithContext(ctx, method, strings.TrimRight(c.URL, "/")+Path+path, bytes.NewReader(text))
	if err != nil {
		return err
	}
	q.Header.Set("Authorization", "Bearer "+c.Token)
	client := c.HTTP
	if client == nil {
		client = http.DefaultClient
	}
	a, err := client.Do(q)
	if err != nil {
		return err
	}
	defer a.Body.Close()
	text, err = io.ReadAll(io.LimitReader(a.Body, longestAnswer))
	if err != nil {
		return err
	}
	if a.StatusCode >= http.StatusMultipleChoices {
		var why struct{ Error string }
		if json.Unmarshal(text, &why) != nil || why.Error == "" {
			return fmt.Errorf("what answers there is no relay: %s", a.Status)
		}
		return errors.New(why.Error)
	}
	if answer == nil {
		return nil
	}
	if err := json.Unmarshal(text, answer); err != nil {
		return errors.New("what answers there is no relay")
	}
	return nil
}
