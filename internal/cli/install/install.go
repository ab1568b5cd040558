// Package install installs, upgrades and uninstalls the Helm release. An install runs preflight
// checks, applies the chart, waits until it is ready, runs the checks of package verify, and only
// then enables the gateway in the Operator.
//
// The order matters: if the Operator is enabled without agents, its Pods wait for mounts
// indefinitely.
package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"k8s.io/client-go/kubernetes"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// The release's name, and the defaults for its namespace and for Request.Timeout.
const (
	ReleaseName      = "datalayer-node-mounts"
	DefaultNamespace = nodeview.DefaultReleaseNamespace
	DefaultTimeout   = 10 * time.Minute
)

// defaultInterval is the default of Cluster.Interval.
const defaultInterval = 2 * time.Second

// diagnosticsTimeout limits the requests that add details to a failed or interrupted install.
const diagnosticsTimeout = 20 * time.Second

// ErrTimeout means that the release did not become ready, or was not deleted, in time. A failed
// check is verify.ErrFailed instead.
var ErrTimeout = cmdline.Timeout(errors.New("timed out"), "")

// Row is the result of one check.
type Row = verify.Result

func newRow(check string, status verify.Status, detail, hint string) Row {
	return Row{Check: check, Status: status, Detail: detail, Hint: hint}
}

// Cluster is the target of an install or uninstall.
type Cluster struct {
	Client kubernetes.Interface
	Helm   *Helm
	// Agents are queried for their mounts before a change that could leave mounts behind. If nil,
	// only the Pods' annotations are used.
	Agents agentclient.Interface
	// Progress, if set, is called with each progress line. Calls do not overlap.
	Progress func(line string)
	// Interval is the polling interval. Zero means two seconds.
	Interval time.Duration
}

func (c Cluster) progressf(format string, args ...any) {
	if c.Progress != nil {
		c.Progress(fmt.Sprintf(format, args...))
	}
}

func (c Cluster) interval() time.Duration { return cmp.Or(c.Interval, defaultInterval) }

// Request describes an install or upgrade.
type Request struct {
	// Chart has Chart.yaml at its root.
	Chart     fs.FS
	Namespace string
	Values    map[string]any
	// ResetValues discards the values of the installed release.
	ResetValues bool
	// CreateNamespace creates the served namespaces. The release's own is always created.
	CreateNamespace bool
	// KeepGrants accepts the grants and user labels that Pods had before a policy guarded them.
	KeepGrants    bool
	SkipPreflight bool
	// ForceConflicts overwrites fields that another field manager owns.
	ForceConflicts bool
	// Timeout limits the wait for the release to become ready.
	Timeout time.Duration
	// Verify, if set, runs the checks after the wait.
	Verify func(ctx context.Context, s Serving) ([]Row, error)
	// Operator, if set, gets the gateway enabled once all checks pass.
	Operator *Operator
}

// Serving holds the settings of the agents that the checks need.
type Serving = verify.Settings

// Change is the effect of an install on the release.
type Change string

// Values of Change.
const (
	Unchanged Change = "unchanged"
	Installed Change = "installed"
	Upgraded  Change = "upgraded"
)

// Report is the result of an install, up to the step that failed.
type Report struct {
	Release   string `json:"release"`
	Namespace string `json:"namespace"`
	Revision  int    `json:"revision,omitempty"`
	Change    Change `json:"change,omitempty"`
	Preflight []Row  `json:"preflight"`
	Checks    []Row  `json:"checks"`
	// Writers describes who may grant.
	Writers string `json:"writers,omitempty"`
	// Operator is the Deployment that was enabled, as NAMESPACE/NAME.
	Operator string `json:"operator,omitempty"`
}

// Install installs or upgrades the release. The report is valid even with an error.
func (c Cluster) Install(ctx context.Context, r Request) (Report, error) {
	report := Report{
		Release: ReleaseName, Namespace: r.Namespace,
		Preflight: []Row{}, Checks: []Row{},
	}
	err := c.install(ctx, r, &report)
	if errors.Is(err, context.Canceled) {
		err = cmdline.ErrorList{err, interrupted(report)}
	}
	if err != nil {
		err = c.withOperatorWarning(ctx, r.Operator, err)
	}
	return report, err
}

// interrupted describes the state of the release after Ctrl-C.
func interrupted(r Report) error {
	if r.Change == "" {
		return errors.New("nothing was changed in the cluster")
	}
	return cmdline.WithHint(
		fmt.Errorf("revision %d of %s is applied, and its Pods continue to start", r.Revision, r.Release),
		fmt.Sprintf("run this command again to wait for them, or remove the release: `node-mounts uninstall -n %s`", r.Namespace),
	)
}

func (c Cluster) install(ctx context.Context, r Request, report *Report) error {
	pl, err := c.prepare(ctx, r)
	if err != nil {
		return err
	}
	// --skip-preflight does not skip these checks, because they protect other users' mounts.
	if err := c.checkSafeToChange(ctx, pl); err != nil {
		return err
	}
	if err := c.checkSourcesStay(ctx, pl); err != nil {
		return err
	}
	for _, change := range pl.changes {
		c.progressf("change: %s", change)
	}
	if r.SkipPreflight {
		report.Preflight = append(report.Preflight, Row{Check: "Preflight", Status: verify.Skip, Detail: "--skip-preflight is set"})
	} else if err := c.preflight(ctx, r, pl, report); err != nil {
		return err
	}
	var operator Operator
	if r.Operator != nil { // catch a misspelled name before changing anything
		if operator, _, err = c.resolveOperator(ctx, *r.Operator); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := c.createNamespaces(ctx, r, pl); err != nil {
		return err
	}
	if err := c.adoptCRDs(ctx, pl); err != nil {
		return err
	}
	if err := c.apply(ctx, r, pl, report); err != nil {
		return err
	}
	report.Writers = pl.writers()
	if err := c.deleteOrphanedHolders(ctx, pl); err != nil {
		return err
	}
	if err := c.verify(ctx, r, pl, report); err != nil {
		return err
	}
	if r.Operator != nil {
		if err := c.setOperatorEnabled(ctx, operator, true); err != nil {
			return err
		}
		report.Operator = r.Operator.String()
	}
	return nil
}

// verify runs r.Verify, and returns verify.ErrFailed if a check fails.
func (c Cluster) verify(ctx context.Context, r Request, pl *plan, report *Report) error {
	if r.Verify == nil {
		return nil
	}
	c.progressf("running the checks")
	rows, err := r.Verify(ctx, pl.settings)
	for i, row := range rows {
		// A full claim is no fault of the release, and this command is how to add another one.
		if row.Check == verify.CapacityCheck && row.Status == verify.Fail {
			rows[i].Status = verify.Warn
		}
	}
	report.Checks = append(report.Checks, rows...)
	if err != nil {
		return fmt.Errorf("verifying the release: %w", err)
	}
	if n := countFailed(rows); n > 0 {
		return cmdline.WithHint(
			fmt.Errorf("the release is installed, but %s: %w", cmdline.Plural(n, "check does not pass", "checks do not pass"), verify.ErrFailed),
			"fix the cause and run this command again; the Operator is not changed until all checks pass",
		)
	}
	return nil
}

func countFailed(rows []Row) int {
	n := 0
	for _, r := range rows {
		if r.Status == verify.Fail {
			n++
		}
	}
	return n
}
