package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/bridgecmd"
	"github.com/datalayer/node-mounts/internal/bridge/relaycmd"
	"github.com/datalayer/node-mounts/internal/cli"
	nodechecks "github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/controller/controllercmd"
	"github.com/datalayer/node-mounts/internal/node/agentcmd"
	"github.com/datalayer/node-mounts/internal/node/supervisorcmd"
	"github.com/datalayer/node-mounts/internal/sandbox"
	"github.com/datalayer/node-mounts/internal/store/proxycmd"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

const generated = marker + " from the code. Edit the table in %s instead. -->\n\n"

// marker identifies generated pages.
const marker = "<!-- Written by `make docs`"

// pages returns the generated pages of docs/reference.
func pages(crds []crd) []page {
	return []page{
		{"kinds.md", kindsPage(grant.Kinds())},
		{"reasons.md", reasonsPage(v1alpha1.Reasons()) + pythonReasonsSection()},
		{"codes.md", codesPage(grant.Codes())},
		{"flags.md", flagsPage(
			agentcmd.Command(), supervisorcmd.Command(), controllercmd.Command(), proxycmd.Command(),
			relaycmd.Command(), bridgecmd.Command(), sandbox.Command(),
		)},
		{"crds.md", crdsPage(crds)},
		{"metrics.md", metricsPage(telemetry.Metrics(), telemetry.RelayMetrics())},
		{"cli.md", cliPage(cli.Command())},
		{"checks.md", checksPage(nodechecks.Checks(), nodechecks.ProbeSteps())},
	}
}

func kindsPage(kinds []grant.KindInfo) string {
	var b strings.Builder
	b.WriteString("# Kinds\n\n")
	fmt.Fprintf(&b, generated, "grant/kind.go")
	b.WriteString("A mount's kind determines what is mounted, the format of its source, and how the agent mounts it. MountBindings, the\n" +
		"CLI and the chart use the name in the first column. The Pod's annotations, the metrics and the audit log use the second.\n\n")
	table(&b, "Kind", "In a grant", "Description", "Source", "Delivery", "Missing directory", "Mode", "Enabled by chart value")
	for _, k := range kinds {
		missing, mode, value := "—", "as granted", code(k.ChartValue)
		switch {
		case k.CreatesSource:
			missing = "created"
		case k.OnSharedVolume():
			missing = "refused"
		}
		switch {
		case k.ReadOnly && k.CopyOnWrite:
			mode = "`ro` or `cow`"
		case k.ReadOnly:
			mode = "always `ro`"
		case k.Kind == grant.KindEmpty:
			mode = "always `cow`"
		}
		row(&b, code(k.Name), code(quoteEmpty(string(k.Kind))), k.Summary, escapeMarkdown(k.SourceForm), code(string(k.Delivery)), missing, mode, value)
	}
	b.WriteString("\nIn paths and `nfs` exports, repeated slashes are collapsed and a trailing slash is dropped: `h:/a//b/` is\n" +
		"`h:/a/b`. An export that starts with two slashes is refused.\n")
	return b.String()
}

func reasonsPage(reasons []v1alpha1.ReasonInfo) string {
	var b strings.Builder
	b.WriteString("# Reasons\n\n")
	fmt.Fprintf(&b, generated, "api/v1alpha1 or internal/cli")
	b.WriteString("A reason explains the `Ready` condition of a `MountBinding`, `MountSnapshot` or `Workspace`, and each mount's state in\n" +
		"`status.mounts`. Programs read these fields, not the message. A failed mount is retried; a failed snapshot is not.\n" +
		"Reasons are stable, but new ones may be added. The Pod's annotations and the audit log have [codes](codes.md) instead.\n\n")
	table(&b, "Reason", "State", "What happened", "What to do", "Codes")
	for _, r := range reasons {
		var codes []string
		for _, c := range r.Codes {
			codes = append(codes, code(string(c)))
		}
		row(&b, code(r.Reason), string(r.State), r.Meaning, cmp.Or(r.Remedy, "—"), cmp.Or(strings.Join(codes, ", "), "—"))
	}
	return b.String()
}

func pythonReasonsSection() string {
	var b strings.Builder
	b.WriteString("\n## Python\n\nThe Python package's exceptions and warnings have the reasons above, or one of these.\n\n")
	table(&b, "Reason", "What happened", "What to do")
	for _, r := range cli.PythonReasons() {
		row(&b, code(r.Reason), r.Meaning, r.Remedy)
	}
	return b.String()
}

func codesPage(codes []grant.CodeInfo) string {
	var b strings.Builder
	b.WriteString("# Codes\n\n")
	fmt.Fprintf(&b, generated, "grant/code.go")
	b.WriteString("A code explains why a target is not in its desired state. Codes appear in the status under `failed`, by target\n" +
		"([how to read a status](annotations.md#the-status)). The last two apply to attachments and appear in the annotation\n" +
		"`contents.datalayer.io/attachments` ([format](mounts.md#attachments)). A `MountBinding` or a\n" +
		"`MountSnapshot` has a [reason](reasons.md) instead.\n\n")
	table(&b, "Code", "What happened", "What to do", "Final")
	for _, c := range codes {
		final := "yes"
		if c.Transient {
			final = "no"
		}
		row(&b, code(string(c.Code)), c.Meaning, c.Remedy, final)
	}
	b.WriteString("\nA wait (`node-mounts wait`, `--wait`, or `Wait` in the `client` package) ends when the status has no failures, or\n" +
		"has one with a final code. A code that is not final means that work is in progress and the agent will update the\n" +
		"status. The agent also retries after some final codes, as the table describes; they still end a wait, because a retry\n" +
		"may never succeed. A code from a newer agent that is not in this table counts as final.\n")
	return b.String()
}

func metricsPage(agent, relay []telemetry.Info) string {
	var b strings.Builder
	b.WriteString("# Metrics\n\n")
	fmt.Fprintf(&b, generated, "internal/telemetry")
	b.WriteString("The agent serves these in the Prometheus text format at `/metrics`, with the Go runtime's metrics (`go_*`, `process_*`).\n" +
		"Every label value is initialized to 0, so an alert on an increase catches the first event. No label contains a UID,\n" +
		"a path or a URL.\n\n")
	metricsTable(&b, agent)
	b.WriteString("\n## The relay\n\n`node-mounts-relay` serves its metrics at `/metrics` on the `--metrics-listen` address.\n\n")
	metricsTable(&b, relay)
	b.WriteString("\n## The controllers\n\nThey serve these at `/metrics` on the `--metrics-listen` address, with controller-runtime's metrics.\n\n")
	metricsTable(&b, telemetry.ControllerMetrics())
	b.WriteString("\n## The store proxy\n\nIf the store is in a bucket, `node-mounts-store` serves these at `/metrics` on `store.healthPort`, in the Pods of the\n" +
		"agent and of the workspace controller.\n\n")
	metricsTable(&b, telemetry.StoreProxyMetrics())
	return b.String()
}

func metricsTable(b *strings.Builder, metrics []telemetry.Info) {
	table(b, "Metric", "Type", "Labels", "Description")
	for _, m := range metrics {
		labels := "—"
		if len(m.Labels) > 0 {
			labels = code(strings.Join(m.Labels, "`, `"))
		}
		row(b, code(m.Name), m.Type, labels, m.Help)
	}
}

// table writes the header of a Markdown table.
func table(b *strings.Builder, head ...string) {
	row(b, head...)
	b.WriteString("|" + strings.Repeat("---|", len(head)) + "\n")
}

// row writes a table row, escaping the characters that would end a cell or the row.
func row(b *strings.Builder, cells ...string) {
	escape := strings.NewReplacer("|", `\|`, "\n", " ")
	b.WriteString("|")
	for _, c := range cells {
		b.WriteString(" " + escape.Replace(c) + " |")
	}
	b.WriteString("\n")
}

func code(text string) string { return "`" + text + "`" }

// quoteEmpty makes the empty kind visible.
func quoteEmpty(text string) string {
	if text == "" {
		return `""`
	}
	return text
}
