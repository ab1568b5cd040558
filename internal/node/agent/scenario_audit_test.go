package agent_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"
)

// formatAudit lists the audit lines since it was last called. A mount is identified by its time.
func (w *world) formatAudit() []string {
	all := w.audit.String()
	var lines []string
	for line := range strings.Lines(all[w.audited:]) {
		var r map[string]string
		w.must(json.Unmarshal([]byte(line), &r))
		if r["node"] == "" || r["namespace"] == "" || r["pod"] == "" || r["time"] == "" {
			w.t.Errorf("incomplete audit line: %s", line)
		}
		text := fmt.Sprintf("%s %s %s:%s on %s %s", r["action"], r["pod_uid"], r["kind"], r["source"], r["target"], r["mode"])
		if r["origin"] != "" {
			text += " for " + r["origin"]
		}
		if at, err := time.Parse(time.RFC3339, r["mounted_at"]); err == nil {
			text += " since " + at.Format(time.TimeOnly)
		}
		lines = append(lines, strings.TrimSpace(text+" "+strings.TrimPrefix(r["code"], codePrefix)))
	}
	w.audited = len(all)
	return orNothing(lines)
}
