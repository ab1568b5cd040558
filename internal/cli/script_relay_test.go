package cli_test

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"regexp"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/relay"
)

// relay OWNER...: a relay with the admin token "admin" runs until the script ends. Each OWNER has a
// bridge.
func startRelay(ts *testscript.TestScript, _ bool, owners []string) {
	r, err := relay.New(relay.Settings{Key: []byte("key"), AdminToken: "admin", Log: slog.New(slog.DiscardHandler)})
	ts.Check(err)
	server := httptest.NewServer(r)
	ts.Defer(server.Close)
	ts.Defer(r.Close)
	ts.Setenv("NODE_MOUNTS_RELAY", server.URL)
	for _, owner := range owners {
		_, err := admin.Client{URL: server.URL, Token: "admin"}.Create(context.Background(), admin.CreateRequest{Owner: owner, Folder: "notes\x1b[2J"})
		ts.Check(err)
	}
}

// capture VARIABLE PATTERN: sets the variable to the pattern's first group in the last output.
func capture(ts *testscript.TestScript, _ bool, args []string) {
	match := regexp.MustCompile(args[1]).FindStringSubmatch(ts.ReadFile("stdout"))
	if match == nil {
		ts.Fatalf("the output does not match %s", args[1])
	}
	ts.Setenv(args[0], match[1])
}
