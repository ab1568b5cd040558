package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/charts"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// releaseOptions holds the flags that install and uninstall share.
type releaseOptions struct {
	cluster  clusterFlags
	timeout  time.Duration
	operator string
	verbose  bool
	format   outputFormat
}

func (r *releaseOptions) addFlags(cmd *cobra.Command, operator string) {
	c, f := &r.cluster, cmd.Flags()
	c.prefix = grant.DefaultPrefix
	c.addNamespaceFlag(cmd, install.DefaultNamespace, "namespace of the release and of the shared claim")
	c.addServerFlags(cmd)
	f.DurationVar(&r.timeout, "timeout", install.DefaultTimeout, "how long to wait for the release's Pods")
	f.StringVar(&r.operator, "operator", "", operator)
	f.BoolVar(&r.verbose, "verbose", false, "write Helm's log to standard error")
	r.format.addFlag(cmd, formatText, formatJSON)
}

// validate checks the flags and returns the Deployment that --operator names, or nil.
func (r *releaseOptions) validate() (*install.Operator, error) {
	if err := r.cluster.validate(); err != nil {
		return nil, err
	}
	if err := validateTimeout(r.timeout); err != nil {
		return nil, err
	}
	if r.operator == "" {
		return nil, nil
	}
	o, err := install.ParseOperator(r.operator)
	return &o, err
}

// open creates the clients without contacting the cluster.
func (r *releaseOptions) open(cmd *cobra.Command) (install.Cluster, *session, error) {
	s, err := r.cluster.connect()
	if err != nil {
		return install.Cluster{}, nil, err
	}
	logs := io.Discard
	if r.verbose {
		logs = cmd.ErrOrStderr()
	}
	helm, err := install.NewHelm(s.config, s.namespace, logs)
	progress := func(line string) { fmt.Fprintln(cmd.ErrOrStderr(), cmdline.Sanitize(line)) }
	return install.Cluster{Client: s.client, Helm: helm, Agents: s.agents(s.namespace), Progress: progress}, s, err
}

const installHelp = `install deploys this version of the agents. It runs preflight checks, installs the
chart as the Helm release ` + install.ReleaseName + ` (helm list, upgrade, rollback and
uninstall work on it), waits until its Pods are ready, and runs the checks of verify.
Run it again to upgrade; it does nothing if the release is up to date.

While it waits, it prints the warning events of the Pods and the events of an unbound
claim. Ctrl-C stops the wait and leaves the release applied. An upgrade that is not
ready within --timeout is rolled back, unless that would be unsafe. A first
install stays in place, so that you can inspect it.

With --operator, the gateway is enabled in the Operator last, after all checks pass.

The release has a dedicated namespace, which is created if it is missing. The shared
claim must be in it; install never creates, changes or deletes a claim.

Only named writers may grant. The first install adds you, as the value
admission.grants.installedBy; --set admission.grants.installedBy= removes you.

An upgrade keeps the values that were set before, and lists those that change.

Chart values come from these environment variables, then --values, then --set, then
--claim; later ones take precedence:

`

func newInstall() *cobra.Command {
	var r releaseOptions
	var request install.Request
	var settings install.ValueSources
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "install",
		Short: "Install or upgrade the agents in a cluster, and verify them",
		Long:  installHelp + variablesHelp(),
		Example: `  node-mounts install --claim datalayer-shared-fs
  node-mounts install --claim datalayer-shared-fs --operator datalayer/datalayer-operator
  node-mounts install --claim datalayer-shared-fs --dry-run >manifests.yaml`,
		Args: argsBetween(0, 0, ""),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if dryRun && cmd.Flags().Changed("output") {
				return cmdline.Usage(errors.New("--dry-run writes manifests and cannot be combined with -o"), "")
			}
			operator, err := r.validate()
			if err != nil {
				return err
			}
			settings.Environ = os.Environ()
			values, warnings, err := settings.Values()
			for _, w := range warnings {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning:", cmdline.Sanitize(w))
			}
			if err != nil {
				return err
			}
			if request.Chart, err = charts.NodeMounts(); err != nil {
				return fmt.Errorf("reading the embedded chart: %w", err)
			}
			request.Namespace, request.Values, request.Timeout, request.Operator = r.cluster.namespace, values, r.timeout, operator
			if dryRun {
				text, err := install.Render(cmd.Context(), request.Chart, request.Namespace, values)
				fmt.Fprint(cmd.OutOrStdout(), text)
				return err
			}
			if err := install.ValidateValues(request.Chart, values); err != nil { // before loading the kubeconfig
				return err
			}
			return r.install(cmd, request)
		},
	}
	r.addFlags(cmd, "NAMESPACE/DEPLOYMENT[/CONTAINER] in which to enable the gateway once the checks pass")
	addValueFlags(cmd, &settings)
	f := cmd.Flags()
	f.BoolVar(&request.ResetValues, "reset-values", false, "discard the values of the installed release")
	f.BoolVar(&request.CreateNamespace, "create-namespace", false, "create the served namespaces that do not exist")
	f.BoolVar(&request.KeepGrants, "keep-grants", false, "accept existing grants, user labels and PodMounts, although no admission policy has checked them")
	f.BoolVar(&request.SkipPreflight, "skip-preflight", false, "skip the preflight checks")
	f.BoolVar(&request.ForceConflicts, "force-conflicts", false, "overwrite fields of the release's objects that were changed outside Helm, for example by kubectl edit")
	f.BoolVar(&dryRun, "dry-run", false, "write the manifests to standard output without contacting a cluster; they lack earlier values and your user name")
	return cmd
}

// addValueFlags adds the flags that set chart values.
func addValueFlags(cmd *cobra.Command, settings *install.ValueSources) {
	f := cmd.Flags()
	f.StringVar(&settings.Claim, "claim", "", "shared claim to mount; enables the gateway")
	f.StringArrayVar(&settings.Set, "set", nil, "set a chart value, as name.of.value=text; may be repeated")
	f.StringArrayVar(&settings.SetString, "set-string", nil, "like --set, but the value is always a string; may be repeated")
	f.StringArrayVarP(&settings.Files, "values", "f", nil, "YAML file of chart values, or - for standard input; may be repeated")
	completeFilename(cmd, "values")
}

// variablesHelp lists the environment variables for the help text.
func variablesHelp() string {
	var b strings.Builder
	for _, v := range install.Variables() {
		to := v.Value
		if to == "" {
			to = "no value"
		}
		form := "NAME"
		if v.Bool {
			form = "true|false|1|0"
		}
		fmt.Fprintf(&b, "  %s=%s\n      %s: %s\n", v.Name, form, to, v.Description)
	}
	return strings.TrimSuffix(b.String(), "\n")
}

func (r *releaseOptions) install(cmd *cobra.Command, request install.Request) error {
	c, session, err := r.open(cmd)
	if err != nil {
		return err
	}
	flags := session.clusterArgs
	if request.Namespace != install.DefaultNamespace {
		flags += flagArg("agent-namespace", request.Namespace)
	}
	request.Verify = func(ctx context.Context, s install.Serving) ([]install.Row, error) {
		if s.OpenGrants {
			flags += " --open-grants"
		}
		return verify.Evaluate(verify.Gather(ctx, verify.Cluster{API: c.Client, Agents: verifyAgents{c.Agents}, Settings: s})), nil
	}
	// The first Ctrl-C cancels the context. Ignore further ones, so that the command can report the
	// state of the release.
	ignored := make(chan os.Signal, 1)
	signal.Notify(ignored, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(ignored)
	report, err := c.Install(cmd.Context(), request)
	if werr := r.writeReport(cmd.OutOrStdout(), report, err); werr != nil {
		return werr
	}
	if err == nil && r.format == formatText {
		fmt.Fprintf(cmd.OutOrStdout(), "Next, try it on every node: %s verify --probe%s\n", cmd.Root().CommandPath(), flags)
	}
	return err
}

func (r *releaseOptions) writeReport(out io.Writer, report install.Report, err error) error {
	if r.format == formatJSON {
		return writeDocument(out, r.format, report)
	}
	for _, part := range []struct {
		title string
		rows  []install.Row
	}{{"Preflight", report.Preflight}, {"Checks", report.Checks}} {
		if err := writeRows(out, part.title, part.rows); err != nil {
			return err
		}
	}
	if err != nil || report.Change == "" {
		return nil
	}
	what := "revision %d of %s in %s is ready.\n"
	if report.Change == install.Unchanged {
		what = "Unchanged: " + what
	} else {
		what = strings.ToUpper(string(report.Change[:1])) + string(report.Change[1:]) + ": " + what
	}
	fmt.Fprintf(out, what, report.Revision, report.Release, report.Namespace)
	fmt.Fprintf(out, "Who may grant: %s.\n", cmdline.Sanitize(report.Writers))
	if report.Operator != "" {
		fmt.Fprintf(out, "The gateway is enabled in the Operator: %s.\n", report.Operator)
	}
	return nil
}

// writeRows writes a table of checks, followed by their hints.
func writeRows(out io.Writer, title string, rows []install.Row) error {
	if len(rows) == 0 {
		return nil
	}
	results := groupResults(rows)
	if err := writeResults(out, strings.ToUpper(title), results); err != nil {
		return err
	}
	var todo []string
	for _, row := range results {
		if row.Hint != "" && (row.Status == verify.Fail || row.Status == verify.Warn) {
			where := strings.TrimSuffix(row.Check+", "+row.nodeList(), ", ")
			todo = append(todo, cmdline.Sanitize("  "+where+": "+row.Hint))
		}
	}
	if len(todo) > 0 {
		fmt.Fprintln(out, "What to do:\n"+strings.Join(todo, "\n"))
	}
	fmt.Fprintln(out)
	return nil
}
