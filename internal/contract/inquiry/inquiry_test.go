package inquiry

import (
	"os"
	"testing"

	"github.com/datalayer/node-mounts/internal/contract/generations"
)

func TestOnlyTheAgentThatWasAskedRepliesAndItCorrectsItself(t *testing.T) {
	dir := t.TempDir()
	files := generations.Dir{OpenRoot: func() (*os.Root, error) { return os.OpenRoot(dir) }}
	q := Inquiry{Agent: "agent", Node: "node", Pod: "pod", Writer: "writer"}
	expect := func(q Inquiry, want State) {
		t.Helper()
		if got, err := Ask(files, q); got != want || err != nil {
			t.Fatalf("the state is %q, %v; want %q", got, err, want)
		}
	}
	reply := func(agent string, hasCopy bool) {
		t.Helper()
		if err := Reply(files, agent, func(asked Inquiry) bool { return asked == q && hasCopy }); err != nil {
			t.Fatal(err)
		}
	}
	expect(q, Asked)
	reply("agent-of-another-cluster", false)
	expect(q, Asked)
	reply("agent", true)
	expect(q, Present)
	expect(Inquiry{Agent: "agent", Node: "recreated", Pod: "pod", Writer: "writer"}, Asked)
	reply("agent", false)
	expect(q, Missing)
	reply("agent", true)
	expect(q, Present)
}
