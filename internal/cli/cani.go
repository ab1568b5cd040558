package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	authorizationv1 "k8s.io/api/authorization/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// canIOptions holds the flags of the can-i command.
type canIOptions struct {
	clusterFlags
	format             outputFormat
	kind, source, mode string
}

// permissions is the output of can-i without a question.
type permissions struct {
	Namespace string `json:"namespace"`
	User      string `json:"user"`
	// WritesGrants is nil if the caller may patch Pods, but the namespace has none to ask admission about.
	WritesGrants *bool         `json:"writes_grants"`
	Rules        []ruleSummary `json:"rules"`
}

// ruleSummary is one rule of a policy, for one user in one namespace.
type ruleSummary struct {
	Policy    string   `json:"policy"`
	Verb      string   `json:"verb"`
	Kind      string   `json:"kind"`
	Source    string   `json:"source,omitempty"`
	Modes     []string `json:"modes"`
	AllowExec bool     `json:"allow_exec"`
	MaxSize   string   `json:"max_size,omitempty"`
	Owners    []string `json:"owners,omitempty"`
	Roles     []string `json:"roles,omitempty"`
	Secrets   []string `json:"secrets,omitempty"`
	Snapshots []string `json:"snapshots,omitempty"`
}

func newCanI() *cobra.Command {
	var c canIOptions
	cmd := &cobra.Command{
		Use:   "can-i [--kind KIND] [--source SOURCE] [--mode MODE]",
		Short: "List what you may mount, or check one mount",
		Long: `can-i lists the rules of the MountPolicies that you may use in a namespace. With the verb
"use", they apply to the Pods that you may exec into. With "delegate", they apply to every
Pod, for any user. An account that may write grants is not limited by policies.

With --kind, --source or --mode it prints yes or no, and exits with status 0 or 1. A rule
that contains a label of the Pod is listed, but never gives a yes.`,
		Example: `  node-mounts can-i -n red
  node-mounts can-i -n red --source teams/red/reports --mode rw`,
		Args: argsBetween(0, 0, ""),
		RunE: c.run,
	}
	f := cmd.Flags()
	f.StringVar(&c.kind, "kind", string(grant.KindFiles), "kind: "+kindNames())
	f.StringVar(&c.source, "source", "", "what to mount, as for grant")
	f.StringVar(&c.mode, "mode", "", "rw, ro or cow (default: as for grant)")
	c.addFlags(cmd)
	c.format.addFlag(cmd, formatTable, formatJSON, formatYAML)
	complete(cmd, "kind", strings.Split(kindNames(), ", ")...)
	complete(cmd, "mode", string(grant.ReadOnly), string(grant.ReadWrite), string(grant.CopyOnWrite))
	return cmd
}

// question returns the mount that the flags ask about, or nil if there is none.
func (c *canIOptions) question(cmd *cobra.Command) (*grant.Mount, error) {
	if !slices.ContainsFunc([]string{"kind", "source", "mode"}, cmd.Flags().Changed) {
		return nil, nil
	}
	m := grant.Mount{Kind: grant.Kind(c.kind), Source: c.source, Target: "mount", AllowExec: true}
	info, known := m.Kind.Info()
	switch {
	case !known || m.Kind == grant.KindPlain:
		return nil, cmdline.Usage(fmt.Errorf("--kind %.80q: must be one of %s", c.kind, kindNames()), "")
	case c.source == "" && m.Kind != grant.KindEmpty:
		return nil, cmdline.Usage(errors.New("--source is missing: the directory or address to ask about"), "")
	case m.Kind == grant.KindGit:
		m.Revision = strings.Repeat("0", commitIDLength)
	}
	m.Mode = cmp.Or(grant.Mode(c.mode), info.DefaultMode())
	m, err := grant.Clean(m)
	if err != nil {
		return nil, cmdline.Usage(err, "")
	}
	m.Target, m.Size = "", min(m.Size, grant.MinSize) // whether any size is allowed
	return &m, nil
}

func (c *canIOptions) run(cmd *cobra.Command, _ []string) error {
	question, err := c.question(cmd)
	if err != nil {
		return err
	}
	s, err := c.connect()
	if err != nil {
		return err
	}
	ctx := cmd.Context()
	author, err := client.WhoAmI(ctx, s.client.AuthenticationV1())
	if err != nil {
		return err
	}
	result := permissions{Namespace: s.namespace, User: author.Name}
	if result.WritesGrants, err = s.writesGrantsInNamespace(ctx); err != nil {
		return err
	}
	policies, err := s.usablePolicies(ctx)
	if err != nil && (!result.isWriter() || !apierrors.IsForbidden(err)) {
		return err
	}
	vars := policy.Variables{User: author.Name, Namespace: s.namespace}
	if question == nil {
		result.Rules = describeRules(policies, vars)
		return result.write(cmd.OutOrStdout(), c.format)
	}
	reason := "you may write grants, which no policy limits"
	switch {
	case result.isWriter():
		err = nil
	case len(policies) == 0:
		err = fmt.Errorf("%w in the namespace %s", errNoPolicy, s.namespace)
	default:
		reason, err = choosePolicy(policies, vars, policy.Request{Mount: *question})
		reason = "the MountPolicy " + reason + " allows it"
	}
	return c.printVerdict(cmd.OutOrStdout(), reason, err)
}

// printVerdict prints yes with the reason, or no if there is a refusal, which it returns.
func (c *canIOptions) printVerdict(out io.Writer, reason string, refusal error) error {
	line := "yes: " + reason
	if refusal != nil {
		line, reason = "no", refusal.Error()
	}
	if c.format.structured() {
		return cmp.Or(writeDocument(out, c.format, map[string]any{"allowed": refusal == nil, "reason": reason}), refusal)
	}
	fmt.Fprintln(out, line)
	return refusal
}

// writesGrantsInNamespace returns the value of permissions.WritesGrants.
func (s *session) writesGrantsInNamespace(ctx context.Context) (*bool, error) {
	allowed, err := s.isAllowed(ctx, authorizationv1.ResourceAttributes{Verb: "patch", Resource: "pods"})
	if err != nil || !allowed {
		return &allowed, err
	}
	pods, err := s.core.Pods(s.namespace).List(ctx, metav1.ListOptions{LabelSelector: s.names.Label, Limit: 1})
	if apierrors.IsForbidden(err) || err == nil && len(pods.Items) == 0 {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	_, err = s.tryWrite(ctx, client.PodRef{Namespace: s.namespace, Name: pods.Items[0].Name})
	if allowed = err == nil; allowed || s.isWriteRefused(err) {
		return &allowed, nil
	}
	return nil, err
}

func (p permissions) isWriter() bool { return p.WritesGrants != nil && *p.WritesGrants }

func (p permissions) write(out io.Writer, format outputFormat) error {
	if format.structured() {
		return writeDocument(out, format, p)
	}
	switch user := cmdline.Sanitize(p.User); {
	case p.WritesGrants == nil:
		fmt.Fprintf(out, "%s may patch Pods in the namespace %s, and so mount everything if the chart names this account as a writer.\n", user, p.Namespace)
	case p.isWriter():
		fmt.Fprintf(out, "%s may write grants in the namespace %s, and so mount everything. Policies apply only with --policy.\n", user, p.Namespace)
	case len(p.Rules) == 0:
		fmt.Fprintf(out, "%s may mount nothing in the namespace %s.\n", user, p.Namespace)
	}
	if len(p.Rules) == 0 {
		return nil
	}
	var rows [][]string
	for _, r := range p.Rules {
		rows = append(rows, []string{r.Policy, r.Verb, r.Kind, r.Source, strings.Join(r.Modes, ","), strings.Join(r.limits(), " ")})
	}
	return cmdline.WriteTable(out, []string{"POLICY", "VERB", "KIND", "SOURCE", "MODES", "LIMITS"}, rows)
}

// describeRules returns the policies' rules. It fills in $(user) only for the verb "use": a delegate chooses it.
func describeRules(policies []usablePolicy, vars policy.Variables) []ruleSummary {
	rules := []ruleSummary{}
	for _, p := range policies {
		user := policy.EscapeUser(vars.User)
		if p.verb == v1alpha1.VerbDelegate {
			user = "$(user)"
		}
		replacer := strings.NewReplacer("$(user)", user, "$(namespace)", vars.Namespace)
		fill := func(patterns ...v1alpha1.Pattern) (filled []string) {
			for _, pattern := range patterns {
				filled = append(filled, replacer.Replace(string(pattern)))
			}
			return filled
		}
		for _, rule := range p.Spec.Allow {
			r := ruleSummary{
				Policy: p.Name, Verb: p.verb, Kind: rule.Kind, Source: fill(rule.Source)[0], Modes: allowedModes(rule),
				AllowExec: rule.AllowExec == nil || *rule.AllowExec, Owners: rule.Owners, Roles: rule.Roles,
				Secrets: fill(rule.Secrets...), Snapshots: fill(rule.Snapshots...),
			}
			if slices.Contains(r.Modes, string(grant.CopyOnWrite)) {
				r.MaxSize = grant.FormatSize(policy.MaxSize(rule))
			}
			rules = append(rules, r)
		}
	}
	return rules
}

// allowedModes returns the modes that both the rule and its kind allow.
func allowedModes(rule v1alpha1.Rule) []string {
	modes := []string{}
	info, _ := grant.Kind(rule.Kind).Info()
	if info.Kind != grant.KindEmpty {
		modes = append(modes, string(grant.ReadOnly))
		if rule.Mode == string(grant.ReadWrite) && !info.ReadOnly {
			modes = append(modes, string(grant.ReadWrite))
		}
	}
	if info.CopyOnWrite && policy.MaxSize(rule) > 0 {
		modes = append(modes, string(grant.CopyOnWrite))
	}
	return modes
}

// limits returns the rule's other fields, by their names in a policy.
func (r ruleSummary) limits() (limits []string) {
	add := func(name string, values ...string) {
		if text := strings.Join(values, ","); text != "" {
			limits = append(limits, name+"="+text)
		}
	}
	if !r.AllowExec {
		add("allowExec", "false")
	}
	add("maxSize", r.MaxSize)
	add("owners", r.Owners...)
	add("roles", r.Roles...)
	add("secrets", r.Secrets...)
	add("snapshots", r.Snapshots...)
	return limits
}
