// Package install puts the agent's half of Node Mounts into a cluster and takes it
// out again: a preflight, the chart by Helm's library, the rollout on every node,
// the checks, and only then the operator's half.
//
// The order is the point. With the operator's half on and no agent, Pods carry the
// gateway volume and wait for mounts that nobody makes.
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
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// Names of what is installed, and where without being told.
const (
	ReleaseName      = "datalayer-node-mounts"
	DefaultNamespace = nodeview.DefaultReleaseNamespace
	DefaultTimeout   = 10 * time.Minute
)

// defaultInterval is the default of Cluster.Interval.
const defaultInterval = 2 * time.Second

// diagnosticsTimeout is how long an installation that has failed or was interrupted may still
// look for what to tell.
const diagnosticsTimeout = 20 * time.Second

// ErrTimeout is an installation whose nodes did not become ready in time. One that
// stopped at a check is a verify.ErrFailed.
var ErrTimeout = cmdline.Timeout(errors.New("not ready in time"), "")

// Row is one thing that was checked or waited for.
type Row = verify.Result

func newRow(check, node string, status verify.Status, detail, hint string) Row {
	return Row{Check: check, Node: node, Status: status, Detail: detail, Hint: hint}
}

// Cluster is what an installation acts on.
type Cluster struct {
	Client kubernetes.Interface
	Helm   *Helm
	// Agents are asked what is mounted before anything that would leave it behind; nil:
	// the annotations of the Pods alone tell.
	Agents agentclient.Interface
	// Progress takes one line at a time for who waits.
	Progress func(line string)
	// Interval is how often a wait looks again, 0 is a second.
	Interval time.Duration
}

func (c Cluster) progressf(format string, args ...any) {
	if c.Progress != nil {
		c.Progress(fmt.Sprintf(format, args...))
	}
}

func (c Cluster) interval() time.Duration { return cmp.Or(c.Interval, defaultInterval) }

// Request is what to install.
type Request struct {
	// Chart has Chart.yaml at its root.
	Chart     fs.FS
	Namespace string
	Values    map[string]any
	// ResetValues begins with the chart's own values, and not with those of the release
	// that is there.
	ResetValues bool
	// CreateNamespace creates the served namespaces. The release's own is always created.
	CreateNamespace bool
	// KeepGrants accepts the grants and user labels that Pods had before a policy guarded them.
	KeepGrants    bool
	SkipPreflight bool
	// ForceConflicts takes back the fields that others have set.
	ForceConflicts bool
	// Timeout bounds the rollout.
	Timeout time.Duration
	// Verify are the checks after the rollout, nil is none.
	Verify func(ctx context.Context, s Serving) ([]Row, error)
	// Operator is the operator's half to turn on, nil leaves it alone.
	Operator *Operator
}

// Serving is what the agents were told to serve, as the checks have to know it.
type Serving = verify.Settings

// Change is what was done to the release.
type Change string

// Changes.
const (
	Unchanged Change = "unchanged"
	Installed Change = "installed"
	Upgraded  Change = "upgraded"
)

// Report is what was found and done, as far as it came.
type Report struct {
	Release   string `json:"release"`
	Namespace string `json:"namespace"`
	Revision  int    `json:"revision,omitempty"`
	Change    Change `json:"change,omitempty"`
	Preflight []Row  `json:"preflight"`
	Checks    []Row  `json:"checks"`
	// Writers describes who may grant.
	Writers string `json:"writers,omitempty"`
	// Operator is the Deployment that was turned on, NAMESPACE/NAME.
	Operator string `json:"operator,omitempty"`
}

// Install does all of it. The report is valid with every error.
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

// interrupted says in which state an installation is that was interrupted. It makes
// nothing that has to be put away.
func interrupted(r Report) error {
	if r.Change == "" {
		return errors.New("nothing was changed in the cluster")
	}
	return cmdline.WithHint(
		fmt.Errorf("revision %d of %s is applied, and its agents start without this command", r.Revision, r.Release),
		fmt.Sprintf("repeat this command to wait for them, or take the release away: `node-mounts uninstall -n %s`", r.Namespace),
	)
}

func (c Cluster) install(ctx context.Context, r Request, report *Report) error {
	todo, err := c.prepare(ctx, r)
	if err != nil {
		return err
	}
	// This one cannot be skipped: what it keeps from being lost is not the caller's alone.
	if err := c.checkSafeToChange(ctx, todo); err != nil {
		return err
	}
	for _, change := range todo.changes {
		c.progressf("change: %s", change)
	}
	if r.SkipPreflight {
		report.Preflight = append(report.Preflight, Row{Check: "Preflight", Status: verify.Skip, Detail: "it was not asked for"})
	} else if err := c.preflight(ctx, r, todo, report); err != nil {
		return err
	}
	var operator Operator
	if r.Operator != nil { // before anything is sent: it may be misspelt
		if operator, _, err = c.resolveOperator(ctx, *r.Operator); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := c.createNamespaces(ctx, r, todo); err != nil {
		return err
	}
	if err := c.adoptCRD(ctx, todo); err != nil {
		return err
	}
	if err := c.apply(ctx, r, todo, report); err != nil {
		return err
	}
	report.Writers = todo.writers()
	if err := c.verify(ctx, r, todo, report); err != nil {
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

// verify runs the checks between the two halves.
func (c Cluster) verify(ctx context.Context, r Request, t *plan, report *Report) error {
	if r.Verify == nil {
		return nil
	}
	c.progressf("checking")
	rows, err := r.Verify(ctx, t.settings)
	report.Checks = append(report.Checks, rows...)
	if err != nil {
		return fmt.Errorf("checking what was installed: %w", err)
	}
	if n := countFailed(rows); n > 0 {
		return cmdline.WithHint(
			fmt.Errorf("the agents run, and %s: %w", cmdline.Plural(n, "check does not pass", "checks do not pass"), verify.ErrFailed),
			"mend it and repeat this command; the operator's half stays as it is until all pass",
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
