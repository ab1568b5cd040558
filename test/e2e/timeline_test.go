//go:build bench

package e2e_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/node"
)

// This file draws what each component does during a call. All of them run on one kernel, so they share a clock.

// span is a request, a command or a phase. lane names who makes it.
type span struct {
	lane, label string
	start, end  time.Time
}

// auditRequests makes the API server log the requests that can be part of a call, and returns the log's path.
func auditRequests(t *testing.T, o *node.Options) string {
	t.Helper()
	dir := t.TempDir()
	enableAuditLog(t, o, dir, `[{level: None, verbs: [watch]}, {level: None, resources: [{group: "", resources: [events]}, {group: events.k8s.io}, {group: coordination.k8s.io}]}, {level: Metadata}]`)
	return filepath.Join(dir, "log")
}

func laneOfUser(user string) string {
	const account = "system:serviceaccount:"
	switch {
	case user == agentUser:
		return "node agent"
	case strings.HasPrefix(user, agentUser+"-"):
		return strings.TrimPrefix(user, agentUser+"-")
	case strings.HasPrefix(user, account+"coding-agent:"):
		return "client"
	case strings.HasPrefix(user, account+"agent-sandbox"):
		return "agent-sandbox"
	}
	return ""
}

// apiSpans omits agent-sandbox's writes of Pods and Sandboxes other than deletions. Most of those refill the pool.
func apiSpans(t *testing.T, auditLog string) (spans []span) {
	t.Helper()
	file, err := os.Open(auditLog)
	must(t, err)
	defer file.Close()
	for events := json.NewDecoder(bufio.NewReader(file)); ; {
		var e struct {
			Verb                                     string
			User                                     struct{ Username string }
			ObjectRef                                struct{ Resource, Subresource string }
			RequestReceivedTimestamp, StageTimestamp time.Time
		}
		if events.Decode(&e) != nil { // the last event may be incomplete
			return spans
		}
		lane := laneOfUser(e.User.Username)
		isOfPool := lane == "agent-sandbox" && e.ObjectRef.Resource != "sandboxclaims" && e.Verb != "delete"
		if lane != "" && !isOfPool {
			label := e.Verb + " " + path.Join(e.ObjectRef.Resource, e.ObjectRef.Subresource)
			spans = append(spans, span{lane, label, e.RequestReceivedTimestamp, e.StageTimestamp})
		}
	}
}

// phaseSpans reads the lines that the node agent logs at the end of each operation.
func phaseSpans(t *testing.T, n *node.Node) (spans []span) {
	t.Helper()
	for _, line := range regexp.MustCompile(`\{.*"timing a workspace".*\}`).FindAllString(n.ContainerLogs("driver"), -1) {
		var logged struct {
			Time              time.Time
			Operation, Phases string
		}
		must(t, json.Unmarshal([]byte(line), &logged))
		end := logged.Time
		for _, step := range slices.Backward(strings.Fields(logged.Phases)) {
			phase, text, _ := strings.Cut(step, "=")
			took, err := time.ParseDuration(text)
			must(t, err)
			spans = append(spans, span{"node: " + phase, "", end.Add(-took), end})
			end = end.Add(-took)
		}
	}
	return spans
}

func bucketSpans(s *bucketStore) (spans []span) {
	for _, r := range s.front.Served() {
		spans = append(spans, span{"bucket", strings.TrimSuffix(strings.TrimSuffix(r.Operation, "V2"), "Object"), r.Start, r.End})
	}
	return spans
}

// bar is the spans of one lane that follow each other closely.
type bar struct {
	span
	labels []string
}

// barsOf returns the bars that start within a call, in that order.
func barsOf(spans []span, start, end time.Time) (bars []bar) {
	maxGap := end.Sub(start) / 50
	slices.SortStableFunc(spans, func(a, b span) int { return a.start.Compare(b.start) })
	last := map[string]int{}
	for _, s := range spans {
		isBriefPhase := s.label == "" && s.end.Sub(s.start) < maxGap/2
		if s.start.Before(start) || s.start.After(end) || isBriefPhase {
			continue
		}
		i, exists := last[s.lane]
		if !exists || s.start.Sub(bars[i].end) > maxGap {
			i, last[s.lane] = len(bars), len(bars)
			bars = append(bars, bar{span: s})
		}
		bars[i].labels = append(bars[i].labels, s.label)
		if s.end.After(bars[i].end) {
			bars[i].end = s.end
		}
	}
	return bars
}

// summary lists the labels, as in "2 get pods, patch workspaces".
func (b bar) summary() string {
	var distinct []string
	counts := map[string]int{}
	for _, label := range b.labels {
		if counts[label]++; counts[label] == 1 {
			distinct = append(distinct, label)
		}
	}
	for i, label := range distinct {
		if counts[label] > 1 && label != "" {
			distinct[i] = fmt.Sprint(counts[label], " ", label)
		}
	}
	return strings.Join(distinct, ", ")
}

// drawTimeline draws the call whose time is the median.
func (r *report) drawTimeline(title string, call callCosts, spans []span) {
	const columns = 50
	took := median(call.Took)
	start := time.Unix(0, call.Started[slices.Index(call.Took, took)])
	column := func(at time.Time) int { return min(int(columns*at.Sub(start)/took), columns-1) }
	r.printf("\n```text\n%s: %d ms\n", title, took.Milliseconds())
	for _, b := range barsOf(spans, start, start.Add(took)) {
		drawn := strings.Repeat(" ", column(b.start)) + strings.Repeat("#", column(b.end)-column(b.start)+1)
		line := fmt.Sprintf("%5d %5d |%-*s| %s", b.start.Sub(start).Milliseconds(), b.end.Sub(b.start).Milliseconds(), columns, drawn, b.lane)
		r.printf("%s\n", strings.TrimSuffix(line+": "+b.summary(), ": "))
	}
	r.printf("```\n")
}
