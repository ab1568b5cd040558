package cli

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

func TestTheInstallReportHasTablesFollowedByHints(t *testing.T) {
	report := install.Report{
		Release: "r", Namespace: "n", Revision: 2, Change: install.Upgraded, Operator: "o/d", Writers: "ada, cluster administrators",
		Preflight: []install.Row{
			{Check: "Claim", Status: verify.OK, Detail: "homes"},
			{Check: "Node", Node: "one", Status: verify.Warn, Detail: "silent", Hint: "repeat"},
		},
		Checks: []install.Row{{Check: "Agent", Node: "two", Status: verify.OK, Hint: "not told: it is well"}},
	}
	var out strings.Builder
	r := releaseOptions{format: formatText}
	if err := r.writeReport(&out, report, nil); err != nil {
		t.Fatal(err)
	}
	want := `PREFLIGHT   STATUS   NODE   DETAIL
Claim       ok       -      homes
Node        warn     one    silent
What to do:
  Node, one: repeat

CHECKS   STATUS   NODE   DETAIL
Agent    ok       two    -

Upgraded: revision 2 of r in n is ready.
Who may grant: ada, cluster administrators.
The gateway is enabled in the Operator: o/d.
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
	out.Reset()
	if err := r.writeReport(&out, report, errors.New("it failed")); err != nil || strings.Contains(out.String(), "Upgraded") {
		t.Errorf("a failure says that all is well (%v):\n%s", err, out.String())
	}
}

func TestInstallExitsWithTheCodeOfItsFailure(t *testing.T) {
	late := fmt.Errorf("two nodes: %w", install.ErrTimeout)
	check := fmt.Errorf("one row: %w", verify.ErrFailed)
	for name, test := range map[string]struct {
		err    error
		status int
		lines  int
	}{
		"nothing":                           {nil, cmdline.ExitOK, 0},
		"a node that is late":               {late, cmdline.ExitTimeout, 1},
		"a check":                           {check, cmdline.ExitCheckFailed, 1},
		"a check, with the operator on":     {cmdline.ErrorList{check, errors.New("it is on")}, cmdline.ExitCheckFailed, 2},
		"a late node, with the operator on": {cmdline.ErrorList{late, errors.New("it is on")}, cmdline.ExitTimeout, 2},
	} {
		err := test.err
		var told strings.Builder
		printError(&told, programName, programName, err)
		if got := cmdline.ExitCode(err); got != test.status || strings.Count(told.String(), "error: ") != test.lines {
			t.Errorf("%s: %d\n%s", name, got, told.String())
		}
	}
}
