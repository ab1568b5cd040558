package results

import (
	"encoding/json"
	"os"
	"path/filepath"
)

// InboxEnv names the directory in which `make bench` collects the parts of a benchmark.
const InboxEnv = "NODE_MOUNTS_BENCH_INBOX"

// Submit hands a part to `make bench`, which decides whether to publish it. Outside `make bench`, it does nothing.
func Submit(p Part) error {
	inbox := os.Getenv(InboxEnv)
	if inbox == "" {
		return nil
	}
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(inbox, p.Name+".json"), text, 0o644)
}

// Submitted returns the parts in an inbox.
func Submitted(inbox string) ([]Part, error) {
	entries, err := os.ReadDir(inbox)
	if err != nil {
		return nil, err
	}
	parts := make([]Part, len(entries))
	for i, entry := range entries {
		text, err := os.ReadFile(filepath.Join(inbox, entry.Name()))
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal(text, &parts[i]); err != nil {
			return nil, err
		}
	}
	return parts, nil
}
