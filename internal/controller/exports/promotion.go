package exports

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func (r *read) writePromotion(w io.Writer) error {
	rewind := r.bases.Head.Rewind
	changed := rewind.Overwritten.Changed
	line := export.Overwritten{Request: rewind.Request, Changed: changed.First, Ignored: rewind.Overwritten.Ignored.First}
	if rewind.Reason == v1alpha1.ReasonParentChanged && len(changed.First) > 0 {
		line.Message = records.ParentChangedPrefix + listPaths(changed)
	}
	return json.NewEncoder(w).Encode(line)
}

// listPaths joins as many paths as fit into a message.
func listPaths(paths records.Paths) string {
	const maxBytes = 600
	var quoted []string
	for _, path := range paths.First {
		if !strings.HasPrefix(path, `"`) {
			path = `"` + path + `"`
		}
		if len(strings.Join(quoted, ", "))+len(path) > maxBytes {
			break
		}
		quoted = append(quoted, path)
	}
	list := strings.Join(quoted, ", ")
	if more := paths.Count() - int64(len(quoted)); more > 0 {
		return fmt.Sprintf("%s and %d more", list, more)
	}
	return list
}
