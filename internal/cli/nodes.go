package cli

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// nodeRow is one node in the output of `status --nodes`.
type nodeRow struct {
	Node    string `json:"node"`
	Agent   string `json:"agent"` // ready or not ready
	Version string `json:"version,omitempty"`
	// Pods, Mounts and Leaked are nil if the agent did not respond.
	Pods   *int   `json:"pods,omitempty"`
	Mounts *int   `json:"mounts,omitempty"`
	Leaked *int   `json:"leaked,omitempty"`
	Reason string `json:"reason,omitempty"` // why the agent is not ready or did not respond, or a claim's problem
	// View is the agent's full response.
	View *nodeview.Node `json:"view,omitempty"`
}

// listNodes prints every node as its agent reports it.
func listNodes(ctx context.Context, out, errOut io.Writer, agents agentclient.Interface, format outputFormat) error {
	found, err := agents.List(ctx)
	if err != nil {
		return err
	}
	responses := agentclient.DescribeAll(ctx, agents, found, agentclient.DefaultTimeout)
	rows := []nodeRow{}
	for _, a := range responses {
		rows = append(rows, nodeRowOf(a))
	}
	if format.structured() {
		return writeDocument(out, format, map[string]any{"nodes": rows})
	}
	if len(rows) == 0 {
		fmt.Fprintf(errOut, "No agents found (%s): set their namespace with --agent-namespace.\n", agentclient.Selector)
		return nil
	}
	if err := writeNodes(out, rows); err != nil {
		return err
	}
	return writeGateway(out, responses, format == formatWide)
}

func nodeRowOf(a agentclient.Response) nodeRow {
	row := nodeRow{Node: a.Node, Agent: "not ready", Version: a.Version, Reason: a.Reason, View: a.View}
	if a.Ready {
		row.Agent = "ready"
	}
	if a.Err != nil {
		row.Reason = a.Err.Error()
		return row
	}
	pods, mounts := 0, 0
	for _, p := range a.View.Pods {
		if len(p.Mounts) > 0 || p.Published {
			pods++
		}
		mounts += len(p.Mounts)
	}
	row.Version, row.Pods, row.Mounts, row.Leaked = a.View.Version, &pods, &mounts, &a.View.Leaked
	for _, c := range a.View.Facts.Claims() {
		if row.Reason == "" && c.Problem() != "" {
			row.Reason = "the claim " + c.DisplayName() + " " + c.Problem()
		}
	}
	if !a.View.Ready {
		row.Agent, row.Reason = "not ready", a.View.Reason
	}
	return row
}

// formatCount formats *n, or returns "" if n is nil.
func formatCount(n *int) string {
	if n == nil {
		return ""
	}
	return strconv.Itoa(*n)
}

func writeNodes(w io.Writer, nodes []nodeRow) error {
	fmt.Fprintln(w, "Nodes")
	var rows [][]string
	for _, n := range nodes {
		rows = append(rows, []string{n.Node, n.Agent, n.Version, formatCount(n.Pods), formatCount(n.Mounts), formatCount(n.Leaked), n.Reason})
	}
	return cmdline.WriteTable(w, []string{"NODE", "AGENT", "VERSION", "PODS", "MOUNTS", "LEAKED", "REASON"}, rows)
}

// writeGateway writes one row per mount, including held mounts.
func writeGateway(w io.Writer, responses []agentclient.Response, wide bool) error {
	fmt.Fprintln(w, "\nNode Mount Gateway")
	head := []string{"NAMESPACE", "POD", "TARGET", "KIND", "SOURCE", "MODE", "STATE"}
	if wide {
		head = append(head, "FLAGS", "NODE", "UID", "HOLDER")
	}
	var rows [][]string
	line := func(a agentclient.Response, p nodeview.Pod, cells ...string) {
		row := append([]string{p.Namespace, p.Name}, cells[:5]...)
		if wide {
			row = append(row, cells[5], a.Node, p.UID, cells[6])
		}
		rows = append(rows, row)
	}
	for _, a := range responses {
		if a.View == nil {
			continue
		}
		for _, p := range a.View.Pods {
			for _, m := range p.Mounts {
				kind := string(m.Kind)
				line(a, p, m.Target, kindCell(&kind), m.Source, string(m.Mode), m.State, m.Flags, m.Holder)
			}
			for _, h := range p.Held {
				line(a, p, h.Target, "", "", "", targetHeld, "", "")
			}
		}
	}
	return cmdline.WriteTable(w, head, rows)
}
