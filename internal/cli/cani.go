package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// canIOptions holds the flags of the can-i command.
type canIOptions struct {
	clusterFlags
	format       printer.Format
	kind         grant.Kind
	source, mode string
}

// permissions is the output of can-i without a question.
type permissions struct {
	Namespace string        `json:"namespace"`
	User      string        `json:"user"`
	Rules     []ruleSummary `json:"rules"`
	// Limits, by policy, are for the policies that the caller uses as an author.
	Limits map[string]policy.Amounts `json:"limits,omitempty"`
}

// ruleSummary is one rule of a policy, for one user in one namespace.
type ruleSummary struct {
	Policy           string   `json:"policy"`
	Verb             string   `json:"verb"`
	Kind             string   `json:"kind"`
	Source           string   `json:"source,omitempty"`
	Modes            []string `json:"modes"`
	AllowExec        bool     `json:"allow_exec"`
	MaxSize          string   `json:"max_size,omitempty"`
	MaxHistoryBudget string   `json:"max_history_budget,omitempty"`
	Owners           []string `json:"owners,omitempty"`
	Roles            []string `json:"roles,omitempty"`
	Secrets          []string `json:"secrets,omitempty"`
	Snapshots        []string `json:"snapshots,omitempty"`
	Workspaces       []string `json:"workspaces,omitempty"`
}

func newCanI() *cobra.Command {
	var c canIOptions
	cmd := &cobra.Command{
		Use:   "can-i [--kind KIND] [--source SOURCE] [--mode MODE]",
		Short: "List what you may mount, or check one mount",
		Long: `can-i lists the rules of the MountPolicies that you may use in a namespace. With the verb
"use", they apply to the Pods that you may exec into. With "delegate", they apply to every
Pod, for any user. For "use", it also shows each policy's limits on your totals in
the namespace.

With --kind, --source or --mode it prints yes or no, and exits with status 0 or 1. A rule
that contains a label of the Pod is listed, but never gives a yes.`,
		Example: `  node-mounts can-i -n red
  node-mounts can-i -n red --source teams/red/reports --mode rw`,
		Args: cmdline.ArgsBetween(0, 0, ""),
		RunE: c.run,
	}
	f := cmd.Flags()
	addKindFlag(cmd, &c.kind)
	f.StringVar(&c.source, "source", "", "what to mount, as for grant")
	f.StringVar(&c.mode, "mode", "", "rw, ro or cow (default: as for grant)")
	c.addFlags(cmd)
	c.format.AddFlag(cmd, printer.Table, printer.JSON, printer.YAML)
	checkMode(cmd)
	return cmd
}

// question returns the mount that the flags ask about, or nil if there is none.
func (c *canIOptions) question(cmd *cobra.Command) (*grant.Mount, error) {
	if !slices.ContainsFunc([]string{"kind", "source", "mode"}, cmd.Flags().Changed) {
		return nil, nil
	}
	m := grant.Mount{Kind: c.kind, Source: c.source, Target: "mount", AllowExec: true}
	info, _ := m.Kind.Info()
	switch {
	case c.source == "" && m.Kind != grant.KindEmpty:
		return nil, cmdline.Usage(errors.New("--source is missing: the directory or address to ask about"), "")
	case m.Kind == grant.KindGit:
		m.Revision = anyCommit
	}
	m.Mode = cmp.Or(grant.Mode(c.mode), info.DefaultMode())
	m, err := grant.Clean(m)
	if err != nil {
		return nil, cmdline.Usage(err, "")
	}
	m.Size = 0 // whether any size is allowed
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
	who, err := s.identify(cmd.Context(), "")
	if err != nil {
		return err
	}
	if who.hidden {
		return cmdline.WithHint(errors.New("you may not list the MountPolicies"), "they need the Helm value controller.enabled=true, and one of your groups in controller.policyReaders")
	}
	if question == nil {
		return c.listPermissions(cmd, s, who)
	}
	allowedBy, refusal := who.policyThatAllows(*question)
	return c.printVerdict(cmd.OutOrStdout(), "the MountPolicy "+allowedBy+" allows it", refusal)
}

// listPermissions prints everything that the caller may mount, and their limits.
func (c *canIOptions) listPermissions(cmd *cobra.Command, s *session, who caller) error {
	p := permissions{Namespace: s.namespace, User: who.author.Name, Rules: describeRules(who.policies, s.namespace), Limits: authorLimits(who.policies)}
	return p.write(cmd.OutOrStdout(), c.format)
}

// policyThatAllows returns the name of a policy under which the caller may mount m, or the reason why there is none.
func (c caller) policyThatAllows(m grant.Mount) (string, error) {
	policies, err := c.candidates("")
	if err != nil {
		return "", err
	}
	access, err := c.choose(policies, nil, m, nil)
	if refusal, ok := errors.AsType[*client.MountError](err); ok {
		refusal.Target = "" // the question has no real target
	}
	return access.Policy, err
}

// printVerdict prints yes with the reason, or no if there is a refusal, which it returns.
func (c *canIOptions) printVerdict(out io.Writer, reason string, refusal error) error {
	line := "yes: " + reason
	if refusal != nil {
		line = "no"
		reason = refusal.Error()
	}
	if !c.format.IsStructured() {
		fmt.Fprintln(out, line)
		return refusal
	}
	if err := printer.WriteDocument(out, c.format, map[string]any{"allowed": refusal == nil, "reason": reason}); err != nil {
		return err
	}
	return refusal
}

func (p permissions) write(out io.Writer, format printer.Format) error {
	if format.IsStructured() {
		return printer.WriteDocument(out, format, p)
	}
	if len(p.Rules) == 0 {
		fmt.Fprintf(out, "%s may mount nothing in the namespace %s.\n"+
			"A user needs the verb use on a MountPolicy that selects it, and a service needs delegate from a ClusterRoleBinding.\n",
			cmdline.Sanitize(p.User), p.Namespace)
		return nil
	}
	var rows [][]string
	for _, r := range p.Rules {
		rows = append(rows, []string{r.Policy, r.Verb, r.Kind, r.Source, strings.Join(r.Modes, ","), strings.Join(r.limits(), " ")})
	}
	if err := cmdline.WriteTable(out, []string{"POLICY", "VERB", "KIND", "SOURCE", "MODES", "LIMITS"}, rows); err != nil {
		return err
	}
	if len(p.Limits) == 0 {
		return nil
	}
	fmt.Fprintln(out)
	return p.writeLimits(out)
}

// writeLimits writes one row for each policy.
func (p permissions) writeLimits(out io.Writer) error {
	var rows [][]string
	for _, name := range slices.Sorted(maps.Keys(p.Limits)) {
		limit := p.Limits[name]
		rows = append(rows, []string{name, fmt.Sprint(limit.Objects), grant.FormatSize(limit.NodeDisk), fmt.Sprint(limit.Holders), grant.FormatSize(limit.Stored)})
	}
	return cmdline.WriteTable(out, []string{"POLICY", "MAX-OBJECTS", "MAX-NODE-DISK", "MAX-HOLDERS", "MAX-STORED"}, rows)
}

// authorLimits returns the limits of the policies that the caller uses as an author, by their names.
func authorLimits(policies []usablePolicy) map[string]policy.Amounts {
	limits := map[string]policy.Amounts{}
	for _, usable := range policies {
		if usable.access.Author != nil {
			limits[usable.Name] = policy.Limits(usable.MountPolicy, usable.access)
		}
	}
	return limits
}

// describeRules returns the policies' rules, with their variables expanded where the value is known. $(user) stays
// for a delegate, which may act for any user.
func describeRules(policies []usablePolicy, namespace string) []ruleSummary {
	rules := []ruleSummary{}
	for _, p := range policies {
		vars := policy.Variables{User: p.access.UserName(), Namespace: namespace}
		names := func(patterns []string) (expanded []string) {
			for _, pattern := range patterns {
				name, _ := vars.ExpandName(pattern)
				expanded = append(expanded, name)
			}
			return expanded
		}
		for _, allowed := range p.Spec.Allow {
			rule := allowed.Flat()
			source, _ := vars.ExpandSource(rule.Kind, rule.Source)
			r := ruleSummary{
				Policy: p.Name, Verb: p.verb, Kind: rule.Kind.Name(), Source: source, Modes: allowedModes(rule),
				AllowExec: rule.AllowExec, Owners: rule.Owners, Roles: rule.Roles, Secrets: names(rule.Secrets), Snapshots: names(rule.Snapshots),
				Workspaces: names(rule.Workspaces),
			}
			if rule.MaxSize > 0 {
				r.MaxSize = grant.FormatSize(rule.MaxSize)
			}
			if rule.MaxHistoryBudget > 0 {
				r.MaxHistoryBudget = grant.FormatSize(rule.MaxHistoryBudget)
			}
			rules = append(rules, r)
		}
	}
	return rules
}

// allowedModes returns the modes that both the rule and its kind allow.
func allowedModes(rule v1alpha1.FlatRule) []string {
	modes := []string{}
	if rule.Kind != grant.KindEmpty {
		info, _ := rule.Kind.Info()
		modes = append(modes, string(grant.ReadOnly))
		if !rule.ReadOnly && !info.ReadOnly {
			modes = append(modes, string(grant.ReadWrite))
		}
	}
	if rule.MaxSize > 0 {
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
	add("maxHistoryBudget", r.MaxHistoryBudget)
	add("owners", r.Owners...)
	add("roles", r.Roles...)
	add("secretNames", r.Secrets...)
	add("snapshotNames", r.Snapshots...)
	add("workspaceNames", r.Workspaces...)
	return limits
}
