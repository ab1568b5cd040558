package supervisor

import (
	"bytes"
	"strings"
	"sync"
	"testing"
	"time"
)

// gate is a writer that stalls until it is opened.
type gate struct {
	mu   sync.Mutex
	b    bytes.Buffer
	open chan struct{}
}

func (g *gate) Write(p []byte) (int, error) {
	<-g.open
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.b.Write(p)
}

func TestAStalledLogBlocksNoWriter(t *testing.T) {
	g := &gate{open: make(chan struct{})}
	o := NewOutput(g)
	w := &childOutput{prefix: "use id: ", to: o}
	for range 5000 {
		_, _ = w.Write([]byte(strings.Repeat("x", 200) + "\n"))
	}
	// Children have not taken all the room.
	_, _ = o.Write([]byte("the supervisor's own\n"))
	close(g.open)
	for len(o.queue) > 0 {
		continue
	}
	_, _ = w.Write([]byte("after\n"))
	o.Close(time.Minute)
	text := g.b.String()
	for _, want := range []string{"the supervisor's own\n", "use id: after\n", "writes dropped"} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing", want)
		}
	}
	if n := strings.Count(text, "\n"); n > maxQueued {
		t.Errorf("%d lines were queued", n)
	}
}

func TestLinesAreSplitAndSanitized(t *testing.T) {
	g := &gate{open: make(chan struct{})}
	close(g.open)
	o := NewOutput(g)
	w := &childOutput{prefix: "p: ", to: o}
	_, _ = w.Write([]byte("one\r\n\n\x1b[31mred\tü\n\xff\n" + strings.Repeat("y", maxLine+10) + "\nno end"))
	end := w.finish()
	o.Close(time.Minute)
	want := "p: one.\np: .[31mred\tü\np: .\np: " + strings.Repeat("y", maxLine) + "\np: " + strings.Repeat("y", 10) + "\np: no end\n"
	if got := g.b.String(); got != want {
		t.Errorf("%q", got)
	}
	if !strings.HasSuffix(end, "no end") || len(end) > MaxOutput {
		t.Errorf("the words %q", end)
	}
	w = &childOutput{}
	_, _ = w.Write([]byte("one\n\x1b[31mred\u009b\r\xff\n"))
	if end := w.finish(); end != "one\n.[31mred...\n" {
		t.Errorf("the words %q", end)
	}
	w = &childOutput{}
	_, _ = w.Write([]byte("a" + strings.Repeat("ü", MaxOutput)))
	if end := w.finish(); strings.Trim(end, "ü") != "" || len(end) != MaxOutput {
		t.Errorf("%d bytes of words that begin with %q", len(end), end[:4])
	}
}
