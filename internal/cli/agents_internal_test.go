package cli

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/test/ports"
)

// seen is what an agent sees on a node with one Pod.
func seen() nodeview.Node {
	return nodeview.Node{
		Node: "node-a", Version: "v0.3.0", Ready: true, Leaked: 1,
		Pods: []nodeview.Pod{{
			UID: "u1", Namespace: "sandboxes", Name: "one", Published: true, Leaked: 1,
			Mounts: []nodeview.Mount{
				{Target: "ada", Kind: "files", Source: "home/ada", Mode: "rw", State: "mounted", Flags: "rw,nosuid,nodev"},
				{Target: "any", Source: "x", Mode: "ro", State: "mounted", Flags: "ro,nosuid,nodev"},
			},
			Held: []nodeview.Held{{Target: "old", Reason: "process 7 still has it"}},
		}},
	}
}

func TestAnAgentsViewIsMergedOnlyIntoItsOwnPods(t *testing.T) {
	var f agentclienttest.Fake
	f.AddNode(seen())
	f.AddFailing("node-b", errors.New("agent-node-b is broken"))
	f.AddFailing("node-c", errors.New("agent-node-c is broken"))
	pods := []podSummary{
		{UID: "u1", Node: "node-a", Targets: []targetSummary{{Target: "ada", State: targetMounted}}},
		{UID: "u2", Node: "node-a", Targets: []targetSummary{}},
		{UID: "u3", Node: "node-b"},
		{UID: "u4", Node: "node-c"},
		{UID: "u5", Node: "node-d"},
		{UID: "u6"},
	}
	s := queryAgents(t.Context(), &f, nodesOf(pods))
	for i := range pods {
		s.mergeInto(&pods[i])
	}
	one, two := pods[0], pods[1]
	if !*one.Published || *one.Leaked != 1 || one.Held != 1 || len(one.Targets) != 2 || one.Targets[0].Flags != "rw,nosuid,nodev" ||
		one.Targets[1] != (targetSummary{Target: "old", State: targetHeld, Reason: "process 7 still has it"}) {
		t.Errorf("%+v", one)
	}
	if *two.Published || *two.Leaked != 0 {
		t.Errorf("a Pod of which nothing is on its node: %+v", two)
	}
	for _, p := range pods[2:] {
		if p.Published != nil || p.Leaked != nil {
			t.Errorf("unknown, but reported: %+v", p)
		}
	}
	want := []string{
		"cannot query the agent on node-b, node-c: agent-node-b is broken",
		"cannot query the agent on node-d: no agent runs on the node: no agent found",
	}
	if fmt.Sprint(s.warnings) != fmt.Sprint(want) {
		t.Errorf("%q", s.warnings)
	}
}

func TestAHeldMountInTheStatusIsNotCountedTwice(t *testing.T) {
	var f agentclienttest.Fake
	f.AddNode(seen())
	sum := podSummary{UID: "u1", Node: "node-a", Held: 1, Targets: []targetSummary{{Target: "old", State: targetHeld, Code: string(grant.CodeHeld)}}}
	s := queryAgents(t.Context(), &f, []string{"node-a"})
	s.mergeInto(&sum)
	if sum.Held != 1 || len(sum.Targets) != 1 || sum.Targets[0].Reason != "process 7 still has it" {
		t.Errorf("%+v", sum)
	}
}

func TestMissingAgentsProduceOneWarning(t *testing.T) {
	for want, f := range map[string]*agentclienttest.Fake{
		"cannot query the agents: no rights": {Err: errors.New("no rights")},
		"cannot query the agents: no agents found (" + agentclient.Selector + "): set their namespace with --agent-namespace": {},
	} {
		if s := queryAgents(t.Context(), f, []string{"node-a", "node-b"}); len(s.warnings) != 1 || s.warnings[0] != want {
			t.Errorf("%q, want %q", s.warnings, want)
		}
	}
}

func TestNodesAreListedWithTheirMounts(t *testing.T) {
	var f agentclienttest.Fake
	f.AddNode(seen())
	f.AddNode(nodeview.Node{Node: "node-b", Reason: "run `mount --make-rshared /`", Pods: []nodeview.Pod{{UID: "u9"}}})
	f.AddFailing("node-c", errors.New("the connection broke"))
	var out, errOut bytes.Buffer
	if err := listNodes(t.Context(), &out, &errOut, &f, printer.Table); err != nil {
		t.Fatal(err)
	}
	want := "Nodes\n" +
		"NODE     AGENT       VERSION   PODS   MOUNTS   LEAKED   REASON\n" +
		"node-a   ready       v0.3.0    1      2        1        -\n" +
		"node-b   not ready   -         0      0        0        run `mount --make-rshared /`\n" +
		"node-c   ready       v1        -      -        -        the connection broke\n" +
		"\nNode Mount Gateway\n" +
		"NAMESPACE   POD   TARGET   KIND           SOURCE     MODE   STATE\n" +
		"sandboxes   one   ada      home           home/ada   rw     mounted\n" +
		"sandboxes   one   any      sharedFolder   x          ro     mounted\n" +
		"sandboxes   one   old      -              -          -      held\n"
	if out.String() != want || errOut.Len() > 0 {
		t.Errorf("got\n%s\nwant\n%s\nstderr %q", out.String(), want, errOut.String())
	}
	out.Reset()
	if err := listNodes(t.Context(), &out, &errOut, &f, printer.JSON); err != nil {
		t.Fatal(err)
	}
	var doc struct{ Nodes []nodeRow }
	if err := json.Unmarshal(out.Bytes(), &doc); err != nil || len(doc.Nodes) != 3 || doc.Nodes[0].View == nil || doc.Nodes[0].View.Pods[0].Held[0].Reason == "" ||
		*doc.Nodes[0].Leaked != 1 || doc.Nodes[2].Leaked != nil {
		t.Errorf("%v: %s", err, out.String())
	}
}

func TestACertificateErrorIsNotReportedAsAnUnreachableServer(t *testing.T) {
	server := httptest.NewUnstartedServer(nil)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	trusted := x509.NewCertPool()
	trusted.AddCert(server.Certificate())
	for name, c := range map[string]struct {
		config *tls.Config
		url    string
		hint   string
	}{
		"not trusted":  {&tls.Config{}, server.URL, "the API server's certificate is not trusted: check certificate-authority"},
		"another name": {&tls.Config{RootCAs: trusted, ServerName: "kubernetes.example.net"}, server.URL, "the API server's certificate is for another name"},
		"expired":      {&tls.Config{RootCAs: trusted, Time: func() time.Time { return server.Certificate().NotAfter.Add(time.Hour) }}, server.URL, "the API server's certificate has expired"},
		"silent":       {&tls.Config{}, "https://127.0.0.1:" + ports.Reserve(t), "the API server does not respond"},
	} {
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: c.config}}
		_, err := client.Get(c.url) //nolint:bodyclose // each of them fails
		if hint := hintOf(fmt.Errorf("list the Pods: %w", err), programName); !strings.HasPrefix(hint, c.hint) {
			t.Errorf("%s: %v: hint %q", name, err, hint)
		}
	}
	plain := httptest.NewServer(nil)
	defer plain.Close()
	_, err := http.Get(strings.Replace(plain.URL, "http:", "https:", 1)) //nolint:bodyclose // it fails
	if hint := hintOf(err, programName); !strings.Contains(hint, "does not use TLS") {
		t.Errorf("%v: hint %q", err, hint)
	}
}
