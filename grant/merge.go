package grant

import (
	"bytes"
	"encoding/json"
	"slices"
)

// Merge adds mounts to a grant annotation and removes the entries whose targets are in remove. An
// added mount replaces an entry with the same target. All other entries are preserved verbatim,
// even those that this version of the package would refuse, so that one writer never drops
// another's grants. An empty annotation is treated as an empty set.
//
// The error is a [*Refusal] if the annotation cannot be parsed (overwrite it with [Encode]
// instead), a mount is invalid, or the result is too large.
func Merge(annotation string, add []Mount, remove ...string) (string, error) {
	var items [][]byte
	if annotation != "" {
		set, raw := decode(annotation)
		if set.Invalid != nil {
			return "", set.Invalid
		}
		items = protectSpaces(set.Mounts, raw)
	}
	added, err := Encode(add)
	if err != nil {
		return "", err
	}
	addedSet, addedItems := decode(added)
	addedItems = protectSpaces(addedSet.Mounts, addedItems)
	dropped := slices.Clone(remove)
	for _, m := range add {
		dropped = append(dropped, trimSpace(m.Target))
	}
	items = slices.DeleteFunc(items, func(item []byte) bool {
		target, problem := decodeEntry(item).targetKey()
		return problem == "" && slices.Contains(dropped, target)
	})
	others := decodeSet(items, "").Targets()
	for _, m := range addedSet.Mounts {
		if problem := overlapProblem(others, m.Target); problem != "" {
			return "", &Refusal{Key: m.Target, Code: CodeInvalidTarget, Message: problem}
		}
	}
	return encodeItems(append(items, addedItems...))
}

// Targets returns the sorted targets of all entries, including refused entries whose target is
// valid.
func (s Set) Targets() []string {
	var targets []string
	for _, m := range s.Mounts {
		targets = append(targets, m.Target)
	}
	for _, r := range s.Refused {
		if validTarget(r.Key) {
			targets = append(targets, r.Key)
		}
	}
	slices.Sort(targets)
	return targets
}

// protectSpaces wraps in slashes each source that has significant white space at either end.
// Otherwise only the set's hash marks the white space as significant (see decodeSet), and the hash
// is about to change.
func protectSpaces(mounts []Mount, items [][]byte) [][]byte {
	out := slices.Clone(items)
	for _, m := range mounts {
		if m.exact == "" {
			continue
		}
		i := slices.IndexFunc(out, func(item []byte) bool {
			target, problem := decodeEntry(item).targetKey()
			return problem == "" && target == m.Target
		})
		m.Source = "/" + m.Source + "/"
		out[i] = encodeMount(m)
	}
	return out
}

// encodeItems builds an annotation from raw entries, with the hash of the valid ones.
func encodeItems(items [][]byte) (string, error) {
	compact := make([][]byte, len(items))
	for i, item := range items {
		var b bytes.Buffer
		if err := json.Compact(&b, item); err != nil {
			return "", &Refusal{Key: WholeSet, Code: CodeInvalidGrant, Message: "an entry is not valid JSON: write the whole set again"}
		}
		compact[i] = b.Bytes()
	}
	return encodeSet(decodeSet(items, "").Hash, compact)
}
