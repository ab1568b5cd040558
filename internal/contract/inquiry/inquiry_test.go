package inquiry

import (
	"testing"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

func TestOnlyTheAgentThatWasAskedRepliesAndItCorrectsItself(t *testing.T) {
	files := storage.Local(t.TempDir())
	q := Inquiry{Agent: "agent", Node: "node", Pod: "pod", Writer: "writer"}
	expect := func(q Inquiry, want State) {
		t.Helper()
		if got, err := Ask(t.Context(), files, q); got != want || err != nil {
			t.Fatalf("the state is %q, %v; want %q", got, err, want)
		}
	}
	reply := func(agent string, hasCopy bool) {
		t.Helper()
		if err := Reply(t.Context(), files, agent, func(asked Inquiry) bool { return asked == q && hasCopy }); err != nil {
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
