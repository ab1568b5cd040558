package grant

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Set is a decoded grant annotation.
type Set struct {
	// Hash is the hash that the status for this set must carry: the hash in the annotation if it consists of 1 to 128
	// printable characters, and otherwise the hash of Mounts. It is "" if the annotation could not be parsed.
	Hash string
	// Mounts are the valid entries, sorted by target. Targets are unique.
	Mounts []Mount
	// Refused describes the invalid entries, in annotation order.
	Refused []Refusal
	// Invalid is set if the annotation is refused as a whole. That is not the same as an empty set:
	// the agent keeps the existing mounts.
	Invalid *Refusal
}

// Decode parses a grant annotation: an object {"hash","mounts"}, or a bare array of mounts. It
// never fails; problems are reported in [Set.Refused] and [Set.Invalid].
//
// The annotation is untrusted. One longer than MaxAnnotationBytes is refused before it is parsed,
// which limits memory use. One with more than MaxEntries entries is refused as a whole, but keeps
// its hash.
func Decode(annotation string) Set {
	set, _ := decode(annotation)
	return set
}

// decode parses a grant annotation. It also returns the raw entries, unless the set is invalid.
func decode(annotation string) (Set, [][]byte) {
	if len(annotation) > MaxAnnotationBytes {
		return unreadable(fmt.Sprintf("the annotation is larger than %d bytes: grant fewer mounts", MaxAnnotationBytes)), nil
	}
	raw := []byte(annotation)
	if !json.Valid(raw) {
		return unreadable("the annotation is not valid JSON: write it again"), nil
	}
	hash := ""
	items, ok := elements(raw, MaxEntries)
	if !ok {
		top, isObject := members(raw, SetFields()...)
		if !isObject {
			return unreadable("the annotation is neither an object with mounts nor a list of mounts: write it again"), nil
		}
		for _, name := range SetFields() {
			if fault := top[name].fault; fault != "" {
				return unreadable("the annotation's " + name + " " + fault), nil
			}
		}
		hash, _ = top["hash"].text()
		hash = validHash(hash)
		items, ok = elements(top["mounts"].raw, MaxEntries)
		if !ok {
			return unreadable("the annotation has no list of mounts: write an empty list to grant none"), nil
		}
	}
	if len(items) > MaxEntries {
		message := fmt.Sprintf("the set has more than %d entries: grant fewer mounts", MaxEntries)
		return Set{Hash: hash, Invalid: &Refusal{Key: WholeSet, Code: CodeTooManyMounts, Message: message}}, nil
	}
	return decodeSet(items, hash), items
}

// Entries returns the valid fields of each entry of an annotation, under both keys that a [Refusal]
// can have: "#<index>" and the target. Use it only to report refused entries: the mounts are
// incomplete, and must not be mounted.
func Entries(annotation string) map[string]Mount {
	_, items := decode(annotation)
	entries := make(map[string]Mount, 2*len(items))
	for i, item := range items {
		e := decodeEntry(item)
		m := Mount{UID: sanitizeUID(e.text["uid"]), Request: e.text["request"]}
		m.Target, _ = e.targetKey()
		// Each of these steps sets its fields only if they are valid, so its problem can be ignored.
		e.cleanMode(&m)
		if e.faults["kind"] == "" {
			if problem := e.cleanKind(&m); problem == "" {
				e.cleanSource(&m)
				e.cleanRevision(&m)
			}
		}
		entries[indexKey(i)] = m
		if _, taken := entries[m.Target]; !taken && m.Target != "" {
			entries[m.Target] = m
		}
	}
	return entries
}

// SetFields returns the keys of the annotation's top-level object. Decode ignores other keys.
func SetFields() []string { return []string{"hash", "mounts"} }

// MountFields returns the keys of an entry. Decode ignores other keys, but refuses variant
// spellings of these, such as "allowExec".
func MountFields() []string {
	return []string{
		"uid", "kind", "source", "target", "mode", "allow_exec", "revision", "secret", "owner", "file_mode", "user", "request", "missing",
		"size", "snapshot", "branch", "depth", "workspace", "save_interval", "takeover", "min_record", "secret_version", "lfs",
	}
}

func unreadable(message string) Set {
	return Set{Invalid: &Refusal{Key: WholeSet, Code: CodeInvalidGrant, Message: message}}
}

// decodeSet decodes the entries. White space at either end of a source is ambiguous: "home/u " may
// be the cleaned form of "/home/u /", or a careless "home/u". It is trimmed, unless the
// annotation's hash matches only the untrimmed sources.
func decodeSet(items [][]byte, hash string) Set {
	entries := make([]entry, len(items))
	isAmbiguous := false
	for i, item := range items {
		entries[i] = decodeEntry(item)
		if source := entries[i].text["source"]; trimSpace(source) != source {
			isAmbiguous = true
		}
	}
	set := cleanSet(entries)
	if isAmbiguous && hash != "" && Hash(set.Mounts) != hash {
		for i := range entries {
			entries[i].exact = true
		}
		if exact := cleanSet(entries); Hash(exact.Mounts) == hash {
			set = exact
		}
	}
	set.Hash = hash
	if hash == "" {
		set.Hash = Hash(set.Mounts)
	}
	return set
}

// decodeEntry parses one element of the list of mounts, and fills in the defaults of mode and allow_exec.
func decodeEntry(raw []byte) entry {
	fields, ok := members(raw, MountFields()...)
	if !ok {
		return entry{notObject: true}
	}
	e := entry{text: map[string]string{"mode": string(ReadWrite), "allow_exec": "true"}, faults: map[string]string{}}
	for key, m := range fields {
		literal := string(m.raw)
		switch {
		case key == "allow_exec" && literal != "true" && literal != "false":
			e.faults[key] = cmp.Or(m.fault, faultBool)
		case key == "allow_exec" || key == "depth": // the two fields that are not JSON strings
			e.text[key], e.faults[key] = literal, m.fault
		default:
			e.text[key], e.faults[key] = m.text()
		}
	}
	return e
}

// cleanSet validates every entry. The first entry for a target wins even if it is refused, so that
// a later duplicate cannot be mounted in its place.
func cleanSet(entries []entry) Set {
	var set Set
	var seen []string
	for i, e := range entries {
		if target, problem := e.targetKey(); problem == "" {
			if overlap := overlapProblem(seen, target); overlap != "" {
				set.Refused = append(set.Refused, Refusal{Key: indexKey(i), Code: CodeInvalidTarget, Message: overlap})
				continue
			}
			seen = append(seen, target)
		}
		m, refusal := e.clean(i)
		if refusal != nil {
			set.Refused = append(set.Refused, *refusal)
			continue
		}
		set.Mounts = append(set.Mounts, m)
	}
	slices.SortFunc(set.Mounts, byTarget)
	return set
}

// overlapProblem returns an error message if target overlaps one of others, and "" otherwise.
func overlapProblem(others []string, target string) string {
	i := slices.IndexFunc(others, func(other string) bool { return Overlap(other, target) })
	switch {
	case i < 0:
		return ""
	case others[i] == target:
		return "the target " + target + " is in the set already: choose another one"
	}
	return "the targets " + others[i] + " and " + target + " are nested: choose another one"
}

func byTarget(a, b Mount) int { return strings.Compare(a.Target, b.Target) }

// validHash returns the trimmed hash if it is safe to repeat in a status (1 to 128 printable
// characters), and "" otherwise.
func validHash(hash string) string {
	hash = trimSpace(hash)
	if !consistsOf(hash, 128, isPrintable) {
		return ""
	}
	return hash
}
