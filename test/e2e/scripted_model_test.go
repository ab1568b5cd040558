package e2e_test

import (
	"crypto/rand"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/test/node"
)

const modelKey = "scripted"

// startScriptedModel serves as much of OpenAI's Responses API as examples/coding-agent/turns.py needs, and returns its
// URL. For each task of the page it calls the tool once, and ends the turn if that has succeeded.
func startScriptedModel(t *testing.T) string {
	commands := map[any]string{
		"The plural of hero is heroes": "sed -i 's/buffal|/buffal|her|/' inflection/__init__.py",
		"Delete the function ordinal":  "sed -i 's/^def ordinal(/def _(/' inflection/__init__.py",
		// This fails unless the rewind has kept the first turn.
		"Mention heroes in the README": `python3 -Bc 'import inflection; assert inflection.pluralize("hero") == "heroes"' && echo heroes >>README.rst`,
	}
	respond := func(w http.ResponseWriter, r *http.Request) {
		var request struct {
			Input []struct {
				Content any
				Output  string
			}
		}
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil || r.Header.Get("Authorization") != "Bearer "+modelKey {
			http.Error(w, "the request or its key is invalid", http.StatusBadRequest)
			return
		}
		last := request.Input[len(request.Input)-1]
		output := fields{"type": "message", "role": "assistant", "content": []fields{{"type": "output_text", "text": "Done.", "annotations": []any{}}}}
		if command := commands[last.Content]; command != "" {
			arguments, _ := json.Marshal(fields{"command": command})
			output = fields{"type": "function_call", "name": "shell", "call_id": rand.Text(), "arguments": string(arguments)}
		} else if !strings.HasPrefix(last.Output, "exit code 0\n") {
			t.Errorf("the model has received %+v", last)
		}
		output["id"], output["status"] = rand.Text(), "completed"
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(fields{"id": rand.Text(), "object": "response", "status": "completed", "output": []fields{output}})
	}
	listener, err := net.Listen("tcp", node.LabAddress+":0")
	must(t, err)
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(respond)}}
	server.Start()
	t.Cleanup(server.Close)
	return server.URL
}
