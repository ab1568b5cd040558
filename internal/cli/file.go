package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	yaml3 "go.yaml.in/yaml/v3"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// parseMounts reads a file of mounts: what an annotation may hold, and stricter
// than a reader of annotations. A name without a meaning is a mistyped one, and
// would grant more than was meant; a target that is there twice is a mistake. It also
// returns notes of what was made of sources that may have been meant otherwise.
func parseMounts(text []byte) (mounts []grant.Mount, notes []string, err error) {
	docs, err := readDocuments(text)
	switch {
	case err != nil:
		return nil, nil, fmt.Errorf("it is neither JSON nor YAML: %w", err)
	case len(docs) == 0:
		return nil, nil, errors.New("it is empty")
	case len(docs) > 1:
		return nil, nil, cmdline.WithHint(errors.New("it has more than one document"), "put all mounts into one list")
	}
	written, err := readEntries(docs[0])
	if err != nil {
		return nil, nil, err
	}
	set := grant.Decode(string(docs[0]))
	if set.Invalid != nil {
		return nil, nil, set.Invalid
	}
	var errs cmdline.ErrorList
	for i := range set.Refused {
		errs = append(errs, &set.Refused[i])
	}
	if len(errs) > 0 {
		return nil, nil, errs
	}
	for i, m := range set.Mounts {
		is := written[m.Target]
		source, _ := is["source"].(string)
		info, _ := m.Kind.Info()
		if info.OnClaim() && strings.Contains(source, "://") {
			return nil, nil, fmt.Errorf("%s: the source is an address, and not a folder of the shared volume: say of which kind it is: git, cloud-storage or nfs", m.Target)
		}
		if is["mode"] == nil {
			set.Mounts[i].Mode = info.DefaultMode()
		}
		notes = noteAbsoluteSource(notes, source, m)
	}
	return set.Mounts, notes, nil
}

// readDocuments reads values of JSON, or the documents of YAML that are not empty, as
// JSON.
func readDocuments(text []byte) ([]json.RawMessage, error) {
	if values, err := readAll(json.NewDecoder(bytes.NewReader(text)).Decode); err == nil {
		return values, nil
	}
	in := yaml3.NewDecoder(bytes.NewReader(text))
	return readAll(func(value any) error {
		var doc yaml3.Node
		if err := in.Decode(&doc); err != nil {
			return err
		}
		one, err := yaml3.Marshal(&doc)
		if err != nil {
			return err
		}
		return yaml.UnmarshalStrict(one, value) // as Kubernetes reads its values
	})
}

func readAll(next func(value any) error) ([]json.RawMessage, error) {
	var found []json.RawMessage
	for {
		var value json.RawMessage
		err := next(&value)
		if errors.Is(err, io.EOF) {
			return found, nil
		}
		if err != nil {
			return nil, err
		}
		if len(value) > 0 && string(value) != "null" {
			found = append(found, value)
		}
	}
}

// noteAbsoluteSource adds a note where a path was written as if from the root of a filesystem.
func noteAbsoluteSource(notes []string, written string, m grant.Mount) []string {
	info, _ := m.Kind.Info()
	if !info.OnClaim() || !strings.HasPrefix(strings.TrimSpace(written), "/") {
		return notes
	}
	return append(notes, fmt.Sprintf("%s: the source is the folder %q of the shared volume", m.Target, m.Source))
}

// readEntries looks for names that a reader of annotations passes over, and returns the
// mounts as they are written, by target. What is no set at all, grant.Decode refuses.
func readEntries(text []byte) (map[string]map[string]any, error) {
	var items []map[string]any
	if json.Unmarshal(text, &items) != nil {
		var set map[string]json.RawMessage
		_ = json.Unmarshal(text, &set)
		if name := firstUnknownKey(set, grant.SetFields()); name != "" {
			return nil, fmt.Errorf("%.80q has no meaning: beside \"mounts\" there is only \"hash\"", name)
		}
		_ = json.Unmarshal(set["mounts"], &items)
	}
	written := map[string]map[string]any{}
	for i, item := range items {
		if name := firstUnknownKey(item, grant.MountFields()); name != "" {
			return nil, cmdline.WithHint(fmt.Errorf("%.80q of mount %d has no meaning", name, i),
				cmdline.Suggest(name, grant.MountFields(), 2, "the names are "+strings.Join(grant.MountFields(), ", ")))
		}
		target, _ := item["target"].(string)
		written[strings.TrimSpace(target)] = item
	}
	return written, nil
}

// firstUnknownKey is a name that is not among those known, "" where there is none.
func firstUnknownKey[V any](object map[string]V, known []string) string {
	for _, name := range slices.Sorted(maps.Keys(object)) {
		if !slices.Contains(known, name) {
			return name
		}
	}
	return ""
}

// errTooLarge is an input that has more in it than is read.
var errTooLarge = errors.New("it is too large")

// readInput reads a file that the command line names, - for standard input, if it
// has at most so many bytes. hint is what to do where it cannot be opened.
func readInput(stdin io.Reader, file string, most int64, hint string) ([]byte, error) {
	in := stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, cmdline.WithHint(err, hint)
		}
		defer f.Close()
		in = f
	}
	b, err := io.ReadAll(io.LimitReader(in, most+1))
	if err == nil && int64(len(b)) > most {
		return nil, errTooLarge
	}
	return b, err
}
