package cli

import (
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

func TestTheProgressBarOverwritesOneLineAndIsErased(t *testing.T) {
	var out strings.Builder
	p := &progressBar{to: &out, name: "default", width: 50}
	p.showUsage(nodeview.UsageUpdate{})
	p.showUsage(nodeview.UsageUpdate{Done: 1, Total: 4, Files: 9})
	p.clear()
	want := "\rdefault [                        ] 0/0 folders, 0 " +
		"\rdefault [======                  ] 1/4 folders, 9 " +
		"\r" + strings.Repeat(" ", 50) + "\r"
	if out.String() != want {
		t.Errorf("got  %q\nwant %q", out.String(), want)
	}
}
