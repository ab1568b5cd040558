package cli

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/share"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Variables of share.
const (
	relayVariable      = "NODE_MOUNTS_RELAY"
	relayTokenVariable = "NODE_MOUNTS_RELAY_TOKEN"
	relayCAVariable    = "NODE_MOUNTS_RELAY_CA_FILE"
)

// shareOptions are the flags of share.
type shareOptions struct {
	relay    string
	caFile   string
	client   *http.Client // that trusts it
	readOnly bool
	sandbox  string
	duration time.Duration
	patterns []string
	files    []string
	pod      podShare
}

func newShare() *cobra.Command {
	var s shareOptions
	cmd := &cobra.Command{
		Use:   "share FOLDER",
		Short: "Share a folder of this computer with a sandbox, until Ctrl-C",
		Long: `share lets a sandbox read and write a folder of this computer in place. With --pod
the folder appears in that running Pod, in /mnt/datalayer. Without it, share prints
the command that mounts the folder in another sandbox. When share ends, the sandbox
has the folder no more. Nothing outside the folder can be reached, and nothing in it
that --exclude names: for the sandbox it does not exist.

Both sides dial out to a relay, which cannot read what they say. ` + relayVariable + ` has
its address, and ` + relayTokenVariable + ` its admin token.`,
		Example: `  ` + relayVariable + `=https://relay.example.org ` + relayTokenVariable + `=… node-mounts share ~/thesis --pod sandbox
  node-mounts share ~/thesis --exclude .env --exclude '*.key' --exclude node_modules/`,
		Args: argsBetween(1, 1, "a FOLDER"),
		RunE: func(cmd *cobra.Command, args []string) error { return s.run(cmd, args[0]) },
	}
	f := cmd.Flags()
	f.StringVar(&s.relay, "relay", os.Getenv(relayVariable), "address of the relay, https://HOST")
	f.StringVar(&s.caFile, "relay-ca-file", os.Getenv(relayCAVariable), "certificates in PEM that the relay is trusted by beside the system's")
	f.BoolVar(&s.readOnly, "read-only", false, "let the sandbox read, and change nothing")
	f.StringArrayVar(&s.patterns, "exclude", nil, "hide what matches this pattern, as a .gitignore in FOLDER would have it; may be repeated")
	f.StringArrayVar(&s.files, "exclude-from", nil, "file of such patterns; those of --exclude count more; may be repeated")
	f.DurationVar(&s.duration, "for", 24*time.Hour, "end by itself after this time")
	f.StringVar(&s.sandbox, "sandbox", "", "without --pod, let only this sandbox mount the folder: a Pod's NAMESPACE/NAME, or the uid of a Pod, Sandbox or SandboxClaim")
	s.pod.addFlags(cmd)
	cmd.ValidArgsFunction = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
	return cmd
}

// shutdownTimeout is how long the end may take.
const shutdownTimeout = time.Minute

// folderName is what a folder is called, also where it is given as ".".
func folderName(dir string) string {
	if whole, err := filepath.Abs(dir); err == nil {
		dir = whole
	}
	if name := filepath.Base(dir); name != string(filepath.Separator) {
		return name
	}
	return "folder"
}

// shareOwner is who shares a folder, and on which computer: ada-laptop.
func shareOwner() string {
	name, _ := os.Hostname()
	if who, err := user.Current(); err == nil {
		name = who.Username + "-" + name
	}
	return slugify(name)
}

func (s *shareOptions) run(cmd *cobra.Command, dir string) error {
	token := os.Getenv(relayTokenVariable)
	switch {
	case s.relay == "":
		return cmdline.Usage(errors.New("the relay is not known"), "set "+relayVariable+" or --relay to its address; `node-mounts-relay --help` says how to run one")
	case !strings.HasPrefix(s.relay, "http://") && !strings.HasPrefix(s.relay, "https://"):
		return cmdline.Usage(fmt.Errorf("the relay's address %.200q has no https:// before it", s.relay), "a relay without TLS has http://")
	case s.pod.name == "" && s.pod.target != "":
		return cmdline.Usage(errors.New("--target names the folder in a Pod: say in which one with --pod"), "")
	case s.pod.name != "" && s.sandbox != "":
		return cmdline.Usage(errors.New("--pod binds the folder to that Pod: leave out --sandbox"), "")
	case token == "":
		return cmdline.Usage(errors.New(relayTokenVariable+" is not set"), "set it to the relay's admin token")
	}
	var err error
	if s.client, err = conn.NewHTTPClient(s.caFile); err != nil {
		return err
	}
	folder, err := share.New(dir, s.readOnly)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	if err := s.exclude(folder); err != nil {
		return err
	}
	relay := admin.Client{URL: s.relay, Token: token, HTTP: s.client}
	want := admin.CreateRequest{Folder: folderName(dir), Owner: shareOwner(), Mode: "rw", TTLSeconds: int64((s.duration + shutdownTimeout) / time.Second)}
	if s.readOnly {
		want.Mode = "ro"
	}
	if want.Sandbox = s.sandbox; s.pod.name != "" {
		if want.Sandbox, err = s.pod.uid(cmd.Context()); err != nil {
			return err
		}
	}
	b, err := relay.Create(cmd.Context(), want)
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return cmdline.WithHint(err, "if the relay has a certificate of your own authority, name that with --relay-ca-file")
	}
	if err != nil {
		return cmdline.WithHint(err, "check "+relayVariable+" and "+relayTokenVariable)
	}
	err = s.serve(cmd, relay, folder, b)
	if refused, ok := errors.AsType[*conn.RefusedError](err); ok {
		return fmt.Errorf("%s is shared no more: %s", dir, refused.Reason)
	}
	// Only now: what the sandbox has written by then is stored.
	end, done := context.WithTimeout(context.WithoutCancel(cmd.Context()), shutdownTimeout)
	defer done()
	if revoked := relay.Revoke(end, b.UID); revoked != nil {
		return errors.Join(err, cmdline.WithHint(revoked, "the sandbox cannot reach the folder any more, as this command has ended"))
	}
	if err == nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "%s is shared no more\n", dir)
	}
	return err
}

// serve shares a folder until Ctrl-C. A Pod gives it back while it can still store what it has
// written.
func (s *shareOptions) serve(cmd *cobra.Command, relay admin.Client, folder *share.Folder, b admin.CreateResponse) error {
	ctx, stop := context.WithTimeout(context.WithoutCancel(cmd.Context()), s.duration)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		said := false
		ended <- folder.Run(ctx, func(ctx context.Context) (*conn.Conn, error) {
			l, err := conn.Dial(ctx, s.client, b.RelayURL, b.ClientToken, conn.RoleClient)
			if away := errors.Is(err, conn.ErrRelayUnreachable) && ctx.Err() == nil; away != said {
				if said = away; away {
					fmt.Fprintln(cmd.ErrOrStderr(), "the relay cannot be reached: trying again")
				}
			}
			return l, err
		})
	}()
	until := time.Now().Add(s.duration).Format("15:04 on Monday")
	unmount := func() error { return nil }
	if s.pod.name == "" {
		trust := ""
		if s.caFile != "" {
			trust = " --relay-ca-file " + shellQuote(s.caFile)
		}
		fmt.Fprintf(cmd.OutOrStdout(), `The folder is shared (%s) until Ctrl-C, or %s. Mount it in the sandbox:

  %s='%s' \
    node-mounts-bridge --relay-url %s%s --bridge-uid %s --mode %s %s

`, b.Mode, until, admin.TokenVariable, b.MountToken, b.RelayURL, trust, b.UID, b.Mode, shellQuote("/mnt/"+b.Folder))
	} else {
		var err error
		if unmount, err = s.pod.mount(cmd, relay, b); err != nil {
			return err
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "The folder is shared (%s) until Ctrl-C, or %s.\n", b.Mode, until)
	}
	go printActivity(ctx, cmd.ErrOrStderr(), folder)
	select {
	case err := <-ended:
		if ctx.Err() != nil { // it was to end now
			err = nil
		}
		return errors.Join(err, unmount())
	case <-cmd.Context().Done():
		fmt.Fprintln(cmd.ErrOrStderr(), "ending: Ctrl-C again does not wait for the sandbox")
		return unmount()
	}
}

func (s *shareOptions) exclude(folder *share.Folder) error {
	if len(s.files)+len(s.patterns) == 0 {
		return nil
	}
	var lines []string
	for _, file := range s.files {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		lines = append(lines, strings.TrimPrefix(string(text), "\ufeff")) // as editors on Windows begin a file
	}
	if err := folder.Exclude(strings.Join(append(lines, s.patterns...), "\n")); err != nil {
		return cmdline.Usage(err, "`git help ignore` says how patterns are written")
	}
	return nil
}

// printActivity tells what a folder is used for: a line that changes on a terminal, and a
// line for each sandbox that comes or goes elsewhere.
func printActivity(ctx context.Context, to io.Writer, folder *share.Folder) {
	file, ok := to.(*os.File)
	live := ok && term.IsTerminal(int(file.Fd()))
	var before share.Activity
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			if live {
				fmt.Fprintln(to)
			}
			return
		}
		now := folder.Activity()
		switch {
		case live:
			columns, _, _ := term.GetSize(int(file.Fd())) // 0 where nobody knows
			fmt.Fprintf(to, "\r%-[1]*.[1]*[2]s", max(78, columns-1), cmdline.Sanitize(activityLine(before, now)))
		case now.Mounts != before.Mounts:
			fmt.Fprintln(to, mountCountText(now.Mounts))
		}
		before = now
	}
}

// activityLine says what happened within a second.
func activityLine(before, now share.Activity) string {
	line := mountCountText(now.Mounts)
	if now.RTT > 0 {
		line += fmt.Sprintf(", %d ms away", now.RTT.Milliseconds())
	}
	return fmt.Sprintf("%s, read %s/s, written %s/s  %s", line, formatBytes(int64(now.Read-before.Read)), formatBytes(int64(now.Written-before.Written)), now.LastOpened)
}

func mountCountText(n int) string {
	switch n {
	case 0:
		return "no sandbox is connected"
	case 1:
		return "mounted in 1 sandbox"
	}
	return fmt.Sprintf("mounted in %d sandboxes", n)
}
