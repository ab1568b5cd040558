package demo

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/bridgecmd"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/relay"
	"github.com/datalayer/node-mounts/internal/bridge/share"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/confined"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/source/localbridge"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
)

// bridgeProgram is the name under which this binary acts as the bridge filesystem.
const bridgeProgram = "node-mounts-bridge"

// Main runs the helper role that this process was started for and exits, or returns if there is
// none. Call it first in main and TestMain.
func Main() {
	simnode.Main()
	if code, ours := confined.Main(os.Args); ours {
		os.Exit(code)
	}
	if code, ours := fsfreeze.Main(os.Args); ours {
		os.Exit(code)
	}
	if filepath.Base(os.Args[0]) == bridgeProgram {
		os.Exit(bridgecmd.Main("demo", os.Args[1:], os.Stdout, os.Stderr))
	}
}

// laptop simulates a user's computer that shares a folder through a relay.
type laptop struct {
	dir    string
	bridge admin.CreateResponse
}

// Secret implements [secret.Source]. It always returns the bridge's Secret.
func (l *laptop) Secret(context.Context, string, string) (secret.Object, error) {
	return secret.Object{
		Owners: []secret.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: podName, UID: podUID}},
		Data: secret.NewData(map[string][]byte{
			admin.KeyMountToken: []byte(l.bridge.MountToken), admin.KeyRelayURL: []byte(l.bridge.RelayURL),
		}),
	}, nil
}

// startLaptop starts a relay and shares dir through it until ctx is done.
func startLaptop(ctx context.Context, dir string) (*laptop, error) {
	if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(filepath.Join(dir, "thesis.txt"), []byte("chapter one\n"), 0o644)); err != nil {
		return nil, err
	}
	r, err := relay.New(relay.Settings{Key: []byte("demo"), AdminToken: "demo", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	server := &http.Server{Handler: r, ReadHeaderTimeout: time.Second}
	go func() { _ = server.Serve(l) }() // returns on Close
	context.AfterFunc(ctx, func() { _ = server.Close() })
	folder, err := share.New(dir, false)
	if err != nil {
		return nil, err
	}
	bridge, err := admin.Client{URL: "http://" + l.Addr().String(), Token: "demo"}.Create(ctx, admin.CreateRequest{Folder: "thesis"})
	if err != nil {
		return nil, err
	}
	go func() {
		_ = folder.Run(ctx, func(ctx context.Context) (*conn.Conn, error) {
			return conn.Dial(ctx, nil, bridge.RelayURL, bridge.ClientToken, conn.RoleClient)
		})
		_ = folder.Close()
	}()
	return &laptop{dir, bridge}, nil
}

// configureAgent enables local bridges in cfg and starts a supervisor, which runs until ctx is
// done.
func (l *laptop) configureAgent(ctx context.Context, cfg *agent.Config, sources *delivery.Config, dir string) error {
	program := filepath.Join(dir, bridgeProgram)
	self, err := os.Executable()
	if err == nil {
		err = os.Symlink(self, program)
	}
	if err != nil {
		return err
	}
	listener, err := net.ListenUnix("unixpacket", &net.UnixAddr{Net: "unixpacket"}) // autobind to an abstract address
	if err != nil {
		return err
	}
	dial := func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unixpacket", listener.Addr().String())
	}
	go func() { _ = (&supervisor.Server{Log: cfg.Log, Grace: time.Second}).Serve(ctx, listener) }()
	client := &supervisor.Client{Dial: dial, Timeout: statusTimeout}
	reader := &secret.Reader{Source: l}
	sources.Supervisor, cfg.Secrets = client, reader
	cfg.Policy.EnabledKinds[grant.KindBridge], cfg.Policy.Credentials = true, true
	sources.Runners = map[grant.Kind]delivery.Runner{grant.KindBridge: &localbridge.Runner{
		Program: program, RelayHost: "127.0.0.1", Insecure: true,
		Credentials: &credentials.Endpoint{Server: &credentials.Server{Secrets: reader, Log: cfg.Log}, Listener: client.Listener, Log: cfg.Log, Context: ctx},
	}}
	return nil
}

// stepShare grants the laptop's folder.
func (n *node) stepShare(ctx context.Context, s *Step) error {
	thesis := grant.Mount{Kind: grant.KindBridge, Source: n.laptop.bridge.UID, Target: "thesis", Mode: grant.ReadWrite, AllowExec: true, Secret: "laptop"}
	if _, err := n.grant(ctx, s, "thesis", home, thesis); err != nil {
		return err
	}
	if err := n.list(s); err != nil {
		return err
	}
	onLaptop, inSandbox := filepath.Join(n.laptop.dir, "thesis.txt"), sandboxPath("thesis/thesis.txt")
	s.try("the sandbox writes thesis/thesis.txt", n.sandbox.WriteFile(inSandbox, []byte("chapter two\n"), 0o644), nil)
	text, err := os.ReadFile(onLaptop)
	s.add("the laptop reads", string(text[:max(0, len(text)-1)]), err == nil && string(text) == "chapter two\n")
	const edited = "chapter two, revised\n"
	if err := os.WriteFile(onLaptop, []byte(edited), 0o644); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for string(text) != edited && sleep(ctx, time.Millisecond) == nil {
		text, err = n.sandbox.ReadFile(inSandbox)
	}
	s.add("the laptop edits it, and the sandbox reads", string(text[:max(0, len(text)-1)]), err == nil && string(text) == edited)
	return nil
}
