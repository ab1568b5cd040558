package cli

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"os/user"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/share"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Environment variables of the share and relay commands.
const (
	relayVariable      = "NODE_MOUNTS_RELAY"
	relayTokenVariable = "NODE_MOUNTS_RELAY_TOKEN"
	relayCAVariable    = "NODE_MOUNTS_RELAY_CA_FILE"
)

// shareOptions holds the flags of the share command.
type shareOptions struct {
	relay    string
	caFile   string
	writable bool
	unsafe   bool // allows changes to protected files
	sandbox  string
	duration time.Duration
	patterns []string
	files    []string
	pod      podShare
	allowed  []string
	promptMu sync.Mutex // keeps the activity line from overwriting a question

	sandboxOnly  []string
	stallTimeout time.Duration
	poll         bool
}

func newShare() *cobra.Command {
	var s shareOptions
	cmd := &cobra.Command{
		Use:   "share FOLDER",
		Short: "Share a folder on this computer with a sandbox, until Ctrl-C",
		Long: `share lets a sandbox read a folder on this computer, without copying it. With --pod it
mounts the folder in that running Pod, under /mnt/datalayer. Otherwise it prints the
command that mounts the folder in a sandbox. The sandbox loses access when share exits.
share serves no file outside the folder, and none that matches --exclude.

With --writable, the sandbox can also change the folder, and so run code on this computer
through Git or other tools that you use there. Give code that you distrust a writable
copy instead, and fetch its changes with "node-mounts export".

Both sides connect to a relay, which cannot decrypt their traffic. Set ` + relayVariable + `
to its address and ` + relayTokenVariable + ` to your token (see "node-mounts relay").`,
		Example: `  ` + relayVariable + `=https://relay.example.org ` + relayTokenVariable + `=… node-mounts share ~/thesis --pod sandbox
  node-mounts share ~/thesis --exclude .env --exclude '*.key'
  node-mounts share ~/thesis --writable --sandbox-only node_modules`,
		Args: cmdline.ArgsBetween(1, 1, "a FOLDER"),
		RunE: func(cmd *cobra.Command, args []string) error { return s.run(cmd, args[0]) },
	}
	f := cmd.Flags()
	f.StringVar(&s.relay, "relay", os.Getenv(relayVariable), "address of the relay, https://HOST")
	f.StringVar(&s.caFile, "relay-ca-file", os.Getenv(relayCAVariable), "PEM file with additional CA certificates for the relay")
	f.BoolVar(&s.writable, "writable", false, "let the sandbox change the folder, which lets it run code on this computer")
	f.BoolVar(&s.unsafe, share.AllowProtectedFlag, false, "let the sandbox change files that Git and editors on this computer execute, such as .git/config and .vscode; needed for git init and git clone")
	f.StringArrayVar(&s.allowed, share.AllowPathFlag, nil, "let the sandbox change this protected `PATH`, relative to FOLDER and outside .git; may be repeated")
	f.StringArrayVar(&s.patterns, "exclude", nil, "hide this path, or the paths in FOLDER that match this .gitignore pattern; may be repeated")
	f.StringArrayVar(&s.files, "exclude-from", nil, "file with one path or pattern on each line, which --exclude overrides; may be repeated")
	f.StringArrayVar(&s.sandboxOnly, "sandbox-only", nil, "give the sandbox its own `DIR`, which is discarded with the mount: a name at any depth, or a path relative to FOLDER; may be repeated")
	f.DurationVar(&s.duration, "for", 24*time.Hour, "stop sharing after this duration")
	f.DurationVar(&s.stallTimeout, "stall-timeout", share.DefaultStallTimeout, "how long calls in the sandbox wait during a network outage before they fail, up to 1h")
	checkDuration(cmd, "stall-timeout", 0, wire.MaxStallTimeout)
	f.BoolVar(&s.poll, "poll", false, "scan for changes instead of using inotify, as on macOS and Windows")
	f.StringVar(&s.sandbox, "sandbox", "", "without --pod, let only this sandbox mount the folder: a Pod's NAMESPACE/NAME, or the uid of a Pod, Sandbox or SandboxClaim")
	s.pod.addFlags(cmd)
	cmd.ValidArgsFunction = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
	return cmd
}

// writableWarning is printed when a writable share starts. docs/design/filesystems.md#protected-files says why no
// protection can replace it.
const writableWarning = "warning: a sandbox that can write this folder can run code on this computer; if you distrust it, omit --writable or use an export"

// shutdownTimeout limits the cleanup after sharing stops.
const shutdownTimeout = time.Minute

// folderName returns the base name of dir, resolving paths such as ".".
func folderName(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		dir = abs
	}
	if name := filepath.Base(dir); name != string(filepath.Separator) {
		return name
	}
	return "folder"
}

// shareOwner identifies the user and the computer, such as "ada-laptop". The relay uses it only
// with the admin token: a user token names the owner itself.
func shareOwner() string {
	name, _ := os.Hostname()
	if u, err := user.Current(); err == nil {
		name = u.Username + "-" + name
	}
	return slugify(name)
}

func (s *shareOptions) run(cmd *cobra.Command, dir string) error {
	if err := errors.Join(s.checkFlags(), s.checkMode(cmd)); err != nil {
		return cmdline.Usage(err, "")
	}
	debug.SetMemoryLimit(share.MemoryLimit)
	relay, err := newRelayClient(s.relay, s.caFile)
	if err != nil {
		return err
	}
	folder, err := share.New(dir, !s.writable)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	if err := s.configure(cmd, folder); err != nil {
		return err
	}
	bridge, err := s.createBridge(cmd, relay, dir)
	if err != nil {
		return err
	}
	if s.writable {
		fmt.Fprintln(cmd.ErrOrStderr(), writableWarning)
	} else {
		fmt.Fprintln(cmd.ErrOrStderr(), "The sandbox can only read the folder. To let it write, pass --writable.")
	}
	err = s.serve(cmd, relay, folder, bridge)
	if refused, ok := errors.AsType[*conn.RefusedError](err); ok {
		return fmt.Errorf("%s is no longer shared: %s", dir, refused.Reason)
	}
	// Revoke the bridge last, after the sandbox has flushed its writes.
	cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(cmd.Context()), shutdownTimeout)
	defer cancel()
	if revokeErr := relay.Revoke(cleanupCtx, bridge.UID); revokeErr != nil {
		return errors.Join(err, cmdline.WithHint(revokeErr, "the sandbox can no longer reach the folder, because this command has exited"))
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "%s is no longer shared\n", dir)
	return nil
}

// checkFlags returns an error for flags that cannot be combined.
func (s *shareOptions) checkFlags() error {
	hasPod := s.pod.name != ""
	switch {
	case !hasPod && s.pod.target != "":
		return errors.New("--target requires --pod")
	case !hasPod && s.pod.policy != "":
		return errors.New("--policy requires --pod")
	case hasPod && s.sandbox != "":
		return errors.New("--pod cannot be combined with --sandbox: it already restricts the folder to that Pod")
	}
	return nil
}

// checkMode returns an error if the flags leave in doubt whether the user wants a writable share.
func (s *shareOptions) checkMode(cmd *cobra.Command) error {
	for _, flag := range []string{"sandbox-only", share.AllowProtectedFlag, share.AllowPathFlag} {
		if !s.writable && cmd.Flags().Changed(flag) {
			return fmt.Errorf("--%s requires --writable", flag)
		}
	}
	return nil
}

// configure applies the flags to a folder that is not served yet.
func (s *shareOptions) configure(cmd *cobra.Command, folder *share.Folder) error {
	folder.AllowProtected = s.unsafe
	folder.StallTimeout = s.stallTimeout
	folder.Poll = s.poll
	folder.OnRefusal = func(message string) { printAboveActivity(cmd.ErrOrStderr(), message) }
	if err := s.exclude(folder); err != nil {
		return err
	}
	return s.allow(cmd, folder)
}

// createBridge registers the share with the relay. It shortens s.duration if the relay grants less time.
func (s *shareOptions) createBridge(cmd *cobra.Command, relay admin.Client, dir string) (admin.CreateResponse, error) {
	lifetime := s.duration + shutdownTimeout
	request := admin.CreateRequest{Folder: folderName(dir), Owner: shareOwner(), Mode: "rw", Sandbox: s.sandbox, TTLSeconds: int64(lifetime / time.Second)}
	if !s.writable {
		request.Mode = "ro"
	}
	if s.pod.name != "" {
		uid, err := s.pod.uid(cmd)
		if err != nil {
			return admin.CreateResponse{}, err
		}
		request.Sandbox = uid
	}
	bridge, err := relay.Create(cmd.Context(), request)
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return bridge, cmdline.WithHint(err, "if the relay uses a private CA, pass its certificate with --relay-ca-file")
	}
	if err != nil {
		return bridge, cmdline.WithHint(err, "check "+relayVariable+" and "+relayTokenVariable)
	}
	if bridge.TTLSeconds < request.TTLSeconds {
		s.duration = max(0, time.Duration(bridge.TTLSeconds)*time.Second-shutdownTimeout)
		fmt.Fprintf(cmd.ErrOrStderr(), "your token expires soon: sharing stops after %s\n", s.duration)
	}
	return bridge, nil
}

// relayDialer returns the function that connects a folder to its bridge. It prints one warning for each outage.
func relayDialer(errOut io.Writer, relay admin.Client, bridge admin.CreateResponse) func(context.Context) (*conn.Conn, error) {
	wasUnreachable := false
	return func(ctx context.Context) (*conn.Conn, error) {
		connection, err := conn.Dial(ctx, relay.HTTP, bridge.RelayURL, bridge.ClientToken, conn.RoleClient)
		isUnreachable := errors.Is(err, conn.ErrRelayUnreachable) && ctx.Err() == nil
		if isUnreachable && !wasUnreachable {
			fmt.Fprintln(errOut, "cannot reach the relay: retrying")
		}
		wasUnreachable = isUnreachable
		return connection, err
	}
}

// serve shares the folder until Ctrl-C or --for expires. On Ctrl-C it unmounts the folder from the
// Pod while still serving, so that the Pod can flush its writes.
func (s *shareOptions) serve(cmd *cobra.Command, relay admin.Client, folder *share.Folder, b admin.CreateResponse) error {
	ctx, stop := context.WithTimeout(context.WithoutCancel(cmd.Context()), s.duration)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- folder.Run(ctx, relayDialer(cmd.ErrOrStderr(), relay, b)) }()
	until := time.Now().Add(s.duration).Format("15:04 on Monday")
	unmount := func() error { return nil }
	if s.pod.name == "" {
		fmt.Fprintf(cmd.OutOrStdout(), `The folder is shared (%s) until Ctrl-C, or %s. Mount it in the sandbox:

  %s='%s' \
    node-mounts-bridge --relay-url %s%s --bridge-uid %s --mode %s %s

`, b.Mode, until, admin.TokenVariable, b.MountToken, b.RelayURL, flagArg("relay-ca-file", s.caFile), b.UID, b.Mode, shellQuote("/mnt/"+b.Folder))
	} else {
		var err error
		if unmount, err = s.pod.mount(cmd, relay, b); err != nil {
			return err
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "The folder is shared (%s) until Ctrl-C, or %s.\n", b.Mode, until)
	}
	go s.printActivity(ctx, cmd.ErrOrStderr(), folder)
	select {
	case err := <-done:
		if ctx.Err() != nil { // --for expired
			err = nil
		}
		return errors.Join(err, unmount())
	case <-cmd.Context().Done():
		fmt.Fprintln(cmd.ErrOrStderr(), "stopping: press Ctrl-C again to exit without waiting for the sandbox")
		return unmount()
	}
}

// allow lifts the protection of the paths in the flags and, on a terminal, asks about others.
func (s *shareOptions) allow(cmd *cobra.Command, folder *share.Folder) error {
	for _, path := range s.allowed {
		if err := folder.AllowPath(path); err != nil {
			return cmdline.Usage(err, "")
		}
	}
	in, isTerminal := terminalInput(cmd)
	if !isTerminal || progress.TerminalWidth(cmd.ErrOrStderr()) == 0 {
		return nil
	}
	const sigttin = syscall.Signal(21) // has no name on Windows
	signal.Ignore(sigttin)             // in a background job, reading must fail rather than stop the share
	folder.Ask = func(path string) bool {
		s.promptMu.Lock()
		defer s.promptMu.Unlock()
		progress.From(cmd.Context()).Hide()
		code := strconv.Itoa(100 + rand.IntN(900)) // unlike "y", it cannot have been typed ahead
		printAboveActivity(cmd.ErrOrStderr(), fmt.Sprintf("The sandbox wants to change %+q, which could let it run commands on this computer.", path))
		lines := bufio.NewScanner(in)
		for {
			fmt.Fprintf(cmd.ErrOrStderr(), "Type %s to allow changes to %+q and anything below it until sharing stops, or n to refuse:\a\n", code, path)
			if !lines.Scan() {
				return false
			}
			switch lines.Text() {
			case code:
				return true
			case "n":
				return false
			}
		}
	}
	return nil
}

// printActivity shows the folder's activity. On a terminal it updates one line every second;
// otherwise it prints a line whenever the number of mounts changes.
func (s *shareOptions) printActivity(ctx context.Context, to io.Writer, folder *share.Folder) {
	var before share.Activity
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			if progress.TerminalWidth(to) > 0 {
				fmt.Fprintln(to)
			}
			return
		}
		s.promptMu.Lock()
		now := folder.Activity()
		width := progress.TerminalWidth(to)
		switch {
		case width > 0:
			fmt.Fprintf(to, "\r%-[1]*.[1]*[2]s", width, cmdline.Sanitize(activityLine(before, now)))
		case now.Mounts != before.Mounts:
			fmt.Fprintln(to, mountCountText(now.Mounts))
		}
		s.promptMu.Unlock()
		before = now
	}
}

// printAboveActivity prints a line. On a terminal it overwrites the line of printActivity, which
// continues below.
func printAboveActivity(to io.Writer, line string) {
	line = cmdline.Sanitize(line)
	if width := progress.TerminalWidth(to); width > 0 {
		line = fmt.Sprintf("\r%-*s", width, line)
	}
	fmt.Fprintln(to, line)
}

// activityLine describes the activity between two samples taken one second apart.
func activityLine(before, now share.Activity) string {
	line := mountCountText(now.Mounts)
	if now.RTT > 0 {
		line += fmt.Sprintf(", %d ms away", now.RTT.Milliseconds())
	}
	return fmt.Sprintf("%s, read %s/s, written %s/s  %s", line, cmdline.FormatBytes(int64(now.Read-before.Read)), cmdline.FormatBytes(int64(now.Written-before.Written)), now.LastOpened)
}

func mountCountText(n int) string {
	if n == 0 {
		return "no sandbox is connected"
	}
	return "mounted in " + cmdline.Plural(n, "sandbox", "sandboxes")
}
