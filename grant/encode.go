package grant

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
)

// Encode returns the grant annotation for a set: the cleaned mounts, sorted by target, and their
// hash.
//
// The error is a [*Refusal] for the first invalid mount (its Key is the target, or "#<index>"), or
// for the whole set if it exceeds MaxEntries or MaxAnnotationBytes.
func Encode(mounts []Mount) (string, error) {
	entries := make([]entry, len(mounts))
	for i, m := range mounts {
		entries[i] = entryOf(m)
	}
	set := cleanSet(entries)
	if len(set.Refused) > 0 {
		return "", &set.Refused[0]
	}
	items := make([]json.RawMessage, len(set.Mounts))
	for i, m := range set.Mounts {
		items[i] = appendMount(nil, m)
	}
	return encodeSet(Hash(set.Mounts), items)
}

// encodeSet builds an annotation from encoded entries. It fails if Decode would refuse it as too
// large.
func encodeSet(hash string, items []json.RawMessage) (string, error) {
	if len(items) > MaxEntries {
		message := fmt.Sprintf("the set has more than %d mounts: grant fewer", MaxEntries)
		return "", &Refusal{Key: WholeSet, Code: CodeTooManyMounts, Message: message}
	}
	b := appendString([]byte(`{"hash":`), hash)
	b = append(b, `,"mounts":[`...)
	for i, item := range items {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(b, item...)
	}
	b = append(b, "]}"...)
	if len(b) > MaxAnnotationBytes {
		message := fmt.Sprintf("the annotation would be larger than %d bytes: grant fewer mounts, or shorter sources", MaxAnnotationBytes)
		return "", &Refusal{Key: WholeSet, Code: CodeInvalidGrant, Message: message}
	}
	return string(b), nil
}

// Hash returns the hash of a set of cleaned mounts, as 16 lower-case hex digits. It does not depend
// on the order of the mounts, and does not cover UID and Kind. Of several mounts with the same
// target, only the first counts.
func Hash(mounts []Mount) string {
	sorted := slices.Clone(mounts)
	slices.SortStableFunc(sorted, byTarget)
	sorted = slices.CompactFunc(sorted, func(a, b Mount) bool { return a.Target == b.Target })
	b := []byte{'['}
	for i, m := range sorted {
		if i > 0 {
			b = append(b, ',')
		}
		b = appendFirstFields(append(b, '{'), m)
		b = appendNext(b, "mode", m.encodedMode())
		b = appendIfSet(b, "owner", m.Owner) // so that the hash of a set without owners is Datalayer's
		b = appendIfSet(b, "reset_at", m.ResetAt)
		b = appendNext(b, "revision", m.Revision)
		b = appendNext(b, "secret", m.Secret)
		b = appendIfSet(appendSize(b, m.Size), "snapshot", m.Snapshot)
		b = appendNext(b, "source", m.Source)
		b = appendNext(b, "target", m.Target)
		b = append(b, '}')
	}
	sum := sha256.Sum256(append(b, ']'))
	return hex.EncodeToString(sum[:8])
}

// appendMount appends the JSON of one mount, with sorted keys.
func appendMount(b []byte, m Mount) []byte {
	b = appendFirstFields(append(b, '{'), m)
	b = appendNext(b, "kind", string(m.Kind))
	b = appendNext(b, "mode", m.encodedMode())
	b = appendIfSet(b, "owner", m.Owner)
	b = appendIfSet(b, "reset_at", m.ResetAt)
	b = appendIfSet(b, "revision", m.Revision)
	b = appendIfSet(b, "secret", m.Secret)
	b = appendIfSet(appendSize(b, m.Size), "snapshot", m.Snapshot)
	b = appendNext(b, "source", m.Source)
	b = appendNext(b, "target", m.Target)
	b = appendNext(b, "uid", m.UID)
	return append(b, '}')
}

// appendFirstFields appends the members whose keys sort before "kind".
func appendFirstFields(b []byte, m Mount) []byte {
	b = appendIfSet(fmt.Appendf(b, `"allow_exec":%t`, m.AllowExec), "branch", m.Branch)
	if m.Depth == 0 {
		return b
	}
	return fmt.Appendf(b, `,"depth":%d`, m.Depth)
}

func appendSize(b []byte, size int64) []byte {
	if size == 0 {
		return b
	}
	return appendNext(b, "size", FormatSize(size))
}

// appendNext appends a comma and an object member.
func appendNext(b []byte, key, text string) []byte {
	return appendMember(append(b, ','), key, text)
}

// appendIfSet is appendNext, unless text is empty.
func appendIfSet(b []byte, key, text string) []byte {
	if text == "" {
		return b
	}
	return appendNext(b, key, text)
}

func appendMember(b []byte, key, text string) []byte {
	b = append(appendString(b, key), ':')
	return appendString(b, text)
}
