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

// parseMounts parses a file in the format of the grant annotation, but more strictly than the agent
// does. An unknown field is an error, because a typo could grant more than intended, and so is a
// duplicate target. notes explains how ambiguous sources were interpreted.
func parseMounts(text []byte) (mounts []grant.Mount, notes []string, err error) {
	docs, err := readDocuments(text)
	switch {
	case err != nil:
		return nil, nil, fmt.Errorf("not valid JSON or YAML: %w", err)
	case len(docs) == 0:
		return nil, nil, errors.New("the file is empty")
	case len(docs) > 1:
		return nil, nil, cmdline.WithHint(errors.New("the file has more than one document"), "put all mounts into one list")
	}
	written, err := readEntries(docs[0])
	if err != nil {
		return nil, nil, err
	}
	set := grant.Decode(string(insertPlaceholders(docs[0])))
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
		entry := written[m.Target]
		source, _ := entry["source"].(string)
		info, _ := m.Kind.Info()
		if info.OnClaim() && strings.Contains(source, "://") {
			return nil, nil, fmt.Errorf("%s: the source is a URL, not a directory on the shared volume: set kind to git, cloud-storage or nfs", m.Target)
		}
		if m.Owner != "" && !hasOwner(info, m.Mode) {
			return nil, nil, fmt.Errorf("%s: owner requires the kind files, cloud-storage or local-bridge, or the mode cow", m.Target)
		}
		if entry["mode"] == nil && !isCopyOnWrite(m) {
			m.Mode = info.DefaultMode()
		}
		set.Mounts[i] = withoutPlaceholders(m, writtenFields(entry))
		notes = noteAbsoluteSource(notes, source, m)
	}
	return set.Mounts, notes, nil
}

// writtenFields returns the fields of a raw mount that withPlaceholders depends on.
func writtenFields(entry map[string]any) grant.Mount {
	text := func(key string) string {
		s, _ := entry[key].(string)
		return strings.TrimSpace(s)
	}
	return grant.Mount{Kind: grant.Kind(text("kind")), Source: text("source"), Mode: grant.Mode(text("mode")), Revision: text("revision"), Snapshot: text("snapshot")}
}

// insertPlaceholders applies withPlaceholders to the mounts of a document. It leaves everything else
// as it is written, for grant.Decode to accept or reject.
func insertPlaceholders(doc json.RawMessage) json.RawMessage {
	var set struct{ Mounts []json.RawMessage }
	if json.Unmarshal(doc, &set.Mounts) != nil && json.Unmarshal(doc, &set) != nil {
		return doc
	}
	changed := false
	for i, item := range set.Mounts {
		var entry map[string]any
		_ = json.Unmarshal(item, &entry) // stays empty unless it is an object
		written := writtenFields(entry)
		m := withPlaceholders(written)
		if m == written {
			continue
		}
		for key, value := range map[string]string{"kind": string(m.Kind), "source": m.Source, "mode": string(m.Mode), "revision": m.Revision, "snapshot": m.Snapshot} {
			if _, isText := entry[key].(string); value != "" && (isText || entry[key] == nil) {
				entry[key] = value
			}
		}
		set.Mounts[i], _ = json.Marshal(entry) // decoded JSON always encodes
		changed = true
	}
	if changed {
		doc, _ = json.Marshal(set.Mounts)
	}
	return doc
}

// readDocuments returns the JSON values or non-empty YAML documents in text, as JSON.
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
		return yaml.UnmarshalStrict(one, value) // same conversion rules as Kubernetes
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

// noteAbsoluteSource adds a note if the source was written as an absolute path, which is still
// relative to the shared volume.
func noteAbsoluteSource(notes []string, written string, m grant.Mount) []string {
	info, _ := m.Kind.Info()
	if !info.OnClaim() || !strings.HasPrefix(strings.TrimSpace(written), "/") {
		return notes
	}
	return append(notes, fmt.Sprintf("%s: the source is the directory %q on the shared volume", m.Target, m.Source))
}

// readEntries rejects the unknown fields that grant.Decode would ignore, and returns the raw mounts
// by target. It leaves malformed input for grant.Decode to reject.
func readEntries(text []byte) (map[string]map[string]any, error) {
	var items []map[string]any
	if json.Unmarshal(text, &items) != nil {
		var set map[string]json.RawMessage
		_ = json.Unmarshal(text, &set)
		if name := firstUnknownKey(set, grant.SetFields()); name != "" {
			return nil, fmt.Errorf("unknown field %.80q: only \"mounts\" and \"hash\" are allowed", name)
		}
		_ = json.Unmarshal(set["mounts"], &items)
	}
	written := map[string]map[string]any{}
	for i, item := range items {
		if name := firstUnknownKey(item, grant.MountFields()); name != "" {
			return nil, cmdline.WithHint(fmt.Errorf("unknown field %.80q in mount %d", name, i),
				cmdline.Suggest(name, grant.MountFields(), 2, "valid fields are "+strings.Join(grant.MountFields(), ", ")))
		}
		target, _ := item["target"].(string)
		written[strings.TrimSpace(target)] = item
	}
	return written, nil
}

// firstUnknownKey returns the first key of object, in sorted order, that is not in known, or "".
func firstUnknownKey[V any](object map[string]V, known []string) string {
	for _, name := range slices.Sorted(maps.Keys(object)) {
		if !slices.Contains(known, name) {
			return name
		}
	}
	return ""
}

// errTooLarge is returned by readInput for input over the limit.
var errTooLarge = errors.New("input is too large")

// readInput reads at most limit bytes from file, or from stdin if file is "-". hint is attached to
// the error if the file cannot be opened.
func readInput(stdin io.Reader, file string, limit int64, hint string) ([]byte, error) {
	in := stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, cmdline.WithHint(err, hint)
		}
		defer f.Close()
		in = f
	}
	b, err := io.ReadAll(io.LimitReader(in, limit+1))
	if err == nil && int64(len(b)) > limit {
		return nil, errTooLarge
	}
	return b, err
}
