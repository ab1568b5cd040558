package audit_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
	"github.com/datalayer/node-mounts/test/await"
)

func TestAURLInPlaceOfAPathIsNotLogged(t *testing.T) {
	m, err := grant.Clean(grant.Mount{Kind: grant.KindHome, Source: "https://ada:canary@example.org/x.git", Target: "x", Revision: "canary"})
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	audit.Log(slog.New(slog.NewJSONHandler(&out, nil)), audit.Record{Action: audit.Mount, Mount: m})
	if !strings.Contains(out.String(), `"source":"(redacted)"`) || strings.Contains(out.String(), "canary") {
		t.Error(out.String())
	}
}

func TestTheSignatureOfAPresignedURLIsNotLogged(t *testing.T) {
	if got := audit.RedactSource(grant.KindBucket, "photos/2026?X-Amz-Signature=canary"); got != "photos/2026?(redacted)" {
		t.Error(got)
	}
}

func TestTheDocumentedQueryFindsThePodsThatMountedADirectoryOnAGivenDay(t *testing.T) {
	const monday, tuesday, wednesday, never = 2, 3, 4, 0
	out := bytes.NewBufferString("a line that is not JSON\n")
	log := slog.New(slog.NewJSONHandler(out, &slog.HandlerOptions{Level: slog.LevelError}))
	noon := func(day int) time.Time { return time.Date(2026, time.March, day, 12, 0, 0, 0, time.UTC) }
	var want []string
	for pod, c := range map[string]struct {
		source                 string
		mounted, held, removed int
		found                  bool
	}{
		"that-day":      {"home/users/ada", tuesday, never, tuesday, true},
		"still-mounted": {"home/users/ada", monday, never, never, true},
		"parent":        {"home", monday, never, wednesday, true},
		"child":         {"home/users/ada/thesis", tuesday, never, wednesday, true},
		"held":          {"home/users/ada", monday, monday, tuesday, true},
		"before":        {"home/users/ada", monday, monday, monday, false},
		"after":         {"home/users/ada", wednesday, never, never, false},
		"similar-name":  {"home/users/adam", tuesday, never, never, false},
	} {
		synctest.Test(t, func(*testing.T) {
			r := audit.Record{Pod: pod, PodUID: pod, Mount: grant.Mount{Source: c.source, Target: "t"}, MountedAt: noon(c.mounted)}
			on := func(day int, action audit.Action, code grant.Code) {
				if day != never {
					await.Expiry(time.Until(noon(day))) // advances the fake clock
					r.Action, r.Code = action, code
					audit.Log(log, r)
				}
			}
			on(c.mounted, audit.Mount, "")
			on(c.held, audit.Unmount, grant.CodeHeld)
			on(c.removed, audit.Unmount, "")
		})
		if c.found {
			want = append(want, pod)
		}
	}
	audit.Log(log, audit.Record{Action: audit.Refuse, Pod: "refused", Mount: grant.Mount{Source: "home/users/ada"}, Code: grant.CodeTooManyMounts})

	got, err := runDocumentedQuery(t.TempDir(), out.Bytes())
	slices.Sort(want)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("found %v, %v, want %v", got, err, want)
	}
}

// runDocumentedQuery runs the jq command of the page on a log, and returns the Pods that it prints.
func runDocumentedQuery(dir string, log []byte) (pods []string, err error) {
	page, err := os.ReadFile("../../../docs/operations/monitor.md")
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(dir, "audit.log"), log, 0o600); err != nil {
		return nil, err
	}
	_, query, _ := strings.Cut(string(page), "```sh\njq ")
	query, _, _ = strings.Cut(query, "```")
	cmd := exec.Command("sh", "-c", "jq "+query)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, out)
	}
	for line := range bytes.Lines(out) {
		var r struct{ Pod string }
		if err := json.Unmarshal(line, &r); err != nil {
			return nil, err
		}
		pods = append(pods, r.Pod)
	}
	return pods, nil
}
