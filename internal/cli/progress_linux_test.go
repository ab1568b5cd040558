package cli_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cli/storecmd"
	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

func openTerminal(t *testing.T) (master, terminal *os.File) {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must(t, err)
	t.Cleanup(func() { _ = master.Close() })
	must(t, unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	must(t, err)
	terminal, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must(t, err)
	return master, terminal
}

// runOnTerminal runs a command with a pseudo-terminal as its standard error, and as its standard output unless that is
// set. It calls proceed once the output matches pattern, and returns what the screen shows after the command has ended.
func runOnTerminal(ctx context.Context, t *testing.T, inv cli.Invocation, pattern string, proceed func()) string {
	t.Helper()
	master, terminal := openTerminal(t)
	inv.Err = terminal
	if inv.Out == nil {
		inv.Out = terminal
	}
	go func() {
		defer terminal.Close()
		cli.Run(ctx, inv)
	}()
	var output strings.Builder
	for expected := regexp.MustCompile(pattern); !expected.MatchString(output.String()); {
		if _, err := io.CopyN(&output, master, 1); err != nil {
			t.Fatalf("no %s in %q: %v", pattern, output.String(), err)
		}
	}
	proceed()
	_, _ = io.Copy(&output, master) // ends with EIO
	return screen(output.String())
}

// screen applies the carriage returns in a terminal's output.
func screen(output string) string {
	var rows []string
	for line := range strings.SplitSeq(output, "\n") {
		row := ""
		for part := range strings.SplitSeq(line, "\r") {
			row = part + row[min(len(part), len(row)):]
		}
		rows = append(rows, strings.TrimRight(row, " "))
	}
	return strings.Join(rows, "\n")
}

func TestAWaitShowsProgressOnlyOnTheTerminalAndErasesIt(t *testing.T) {
	t.Parallel()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var out strings.Builder
	inv := cli.Invocation{Args: []string{"node-mounts", "wait", "sandbox", "-o", "json", "--kubeconfig", api(t, func() {})}, Out: &out}
	got := runOnTerminal(ctx, t, inv, `\[0:\d\d\] waiting for the mounts of the Pod sandbox`, interrupt)
	if got != "error: interrupted\n" || out.Len() > 0 {
		t.Errorf("the screen shows %q, and the output is %q", got, out.String())
	}
}

func TestProgressLeavesTheTerminalToTheReaderOfAPipe(t *testing.T) {
	t.Parallel()
	_, terminal := openTerminal(t)
	defer terminal.Close()
	reader, pipe, err := os.Pipe()
	must(t, err)
	defer reader.Close()
	defer pipe.Close()
	ctx, stop := progress.Start(t.Context(), pipe, terminal)
	defer stop()
	if progress.From(ctx).Err != terminal {
		t.Error("the progress line has taken over standard error")
	}
}

// stalledBucket delays the reads of packs until resumed is closed.
type stalledBucket struct {
	storage.Storage
	resumed <-chan struct{}
}

func (stalledBucket) Probe(context.Context) error { return nil }

func (stalledBucket) Close() error { return nil }

func (b stalledBucket) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	if strings.HasSuffix(name, ".pack") {
		<-b.resumed
	}
	return b.Storage.ReadAt(ctx, name, p, offset)
}

func TestAStoreCommandsProgressLeavesOnlyItsResultOnTheScreen(t *testing.T) {
	t.Parallel()
	for command, activity := range map[string]string{
		"check STORE":                `checking: \d of \d directories`,
		"copy STORE NEW":             `copying: \d of \d directories`,
		"extract STORE team/app NEW": "extracting",
	} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			args := func(store string) []string {
				return strings.Fields(strings.NewReplacer("STORE", store, "NEW", t.TempDir()).Replace("node-mounts store " + command))
			}
			stall, resume := context.WithTimeout(t.Context(), time.Minute)
			defer resume()
			open := func(context.Context, storeurl.URL) (storecmd.Bucket, error) {
				return stalledBucket{storage.Local(firstStore), stall.Done()}, nil
			}
			inv := cli.Invocation{Args: args("s3://bucket/store"), OpenBucket: open}
			got := runOnTerminal(t.Context(), t, inv, activity+` \([\d.]+ \w+ read\)`, resume)
			if plain := run(t, args(firstStore)[1:]...); plain.status != 0 || got != plain.out+plain.err {
				t.Errorf("the screen shows %q; without a terminal: %+v", got, plain)
			}
		})
	}
}
