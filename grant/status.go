package grant

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// State summarizes a [Status].
type State string

const (
	// StateReady means that nothing failed.
	StateReady State = "ready"
	// StateDegraded means that some mounts succeeded and others failed, or that a mount has stopped
	// responding.
	StateDegraded State = "degraded"
	// StateFailed means that the whole set was refused, or that every mount failed.
	StateFailed State = "failed"
)

// Limits of the ready annotation. Sizes are in bytes.
const (
	maxStatus       = 64 << 10 // the whole annotation
	maxMessage      = 512      // one message, before it is encoded
	maxOmissionNote = 160      // the encoded note about omitted entries

	maxContainers  = 4   // number of IDs in Containers
	maxContainerID = 128 // one ID; containerd's have 77 bytes
)

// Status is the content of the ready annotation: the agent's report on one [Set] of grants.
type Status struct {
	Hash    string          // the hash of the set that this status describes
	State   State           // an unknown state is encoded as StateFailed
	Mounted []string        // the mounted targets; sorted by DecodeStatus
	Failed  map[string]Code // by target, "#<index>", or WholeSet
	// Messages holds one sentence for each key of Failed. A message for a target that is only in
	// Mounted is informational, for example that its directory was just created.
	Messages map[string]string
	// Containers are the IDs, as in status.containerStatuses, of containers that were running when
	// the status was written, or NoContainer. A reboot stops them and removes the mounts, so they
	// show whether the status is stale. It is empty if nothing is mounted. At most four are
	// encoded.
	Containers []string
}

// NoContainer is in Status.Containers if no container of the Pod was running.
const NoContainer = "none"

// IsStale reports whether none of s.Containers is still running. running holds the IDs of the Pod's
// running containers, or NoContainer. A status without containers is never stale.
func (s Status) IsStale(running []string) bool {
	return len(s.Containers) > 0 && !slices.ContainsFunc(s.Containers, func(id string) bool { return slices.Contains(running, id) })
}

// Encode returns the ready annotation: compact ASCII JSON with sorted keys and lists, of at most 64
// KiB. The output is deterministic. An invalid hash is encoded as "".
//
// Each message is truncated to 512 bytes. If the status is still too large, Encode drops the
// longest messages first, then entries of Mounted, and only then entries of Failed, keeping one
// entry per code as long as possible. The number of dropped entries is reported in the message for
// WholeSet, unless Messages already has that key.
func (s Status) Encode() string {
	state := s.State
	if state != StateReady && state != StateDegraded {
		state = StateFailed
	}
	hash := validHash(s.Hash)
	containers := s.containerParts()
	room := maxStatus - len(appendStatus(nil, hash, state, containers, nil, nil, []part{})) - maxOmissionNote

	failed, room, failedDropped := fit(s.failedParts(), room)
	mounted, room, mountedDropped := fit(s.mountedParts(), room)
	messages := s.messageParts()
	if _, exists := s.Messages[WholeSet]; !exists && failedDropped+mountedDropped > 0 {
		note := fmt.Sprintf("The status is too long: %d failures and %d mounts are not listed.", failedDropped, mountedDropped)
		messages = slices.Insert(messages, 0, memberPart(WholeSet, note))
		room += maxOmissionNote
	}
	messages, _, _ = fit(messages, room)

	for _, parts := range [][]part{failed, mounted, messages} {
		slices.SortFunc(parts, byKey)
	}
	return string(appendStatus(nil, hash, state, containers, failed, mounted, messages))
}

// part is one element of an array, or one member of an object, in the annotation.
type part struct {
	key  string
	text string // encoded
}

func memberPart(key, text string) part {
	return part{key: key, text: string(appendMember(nil, key, text))}
}

func byKey(a, b part) int { return strings.Compare(a.key, b.key) }

// fit returns the parts that fit into room bytes, counting a comma for each, and preserves their
// order.
func fit(parts []part, room int) (kept []part, remaining, dropped int) {
	for _, p := range parts {
		if len(p.text)+1 > room {
			dropped++
			continue
		}
		room -= len(p.text) + 1
		kept = append(kept, p)
	}
	return kept, room, dropped
}

// failedParts returns the members of "failed" by priority: WholeSet, then one entry per code, then
// the rest.
func (s Status) failedParts() []part {
	var first, rest []part
	seen := make(map[Code]bool)
	for _, key := range slices.Sorted(maps.Keys(s.Failed)) {
		code := s.Failed[key]
		p := memberPart(key, string(code))
		switch {
		case key == WholeSet:
			first = slices.Insert(first, 0, p)
		case !seen[code]:
			first = append(first, p)
		default:
			rest = append(rest, p)
		}
		seen[code] = true
	}
	return append(first, rest...)
}

func (s Status) mountedParts() []part {
	var parts []part
	for _, target := range slices.Compact(slices.Sorted(slices.Values(s.Mounted))) {
		parts = append(parts, part{key: target, text: string(appendString(nil, target))})
	}
	return parts
}

func (s Status) containerParts() []part {
	var parts []part
	for _, id := range s.Containers {
		if len(parts) < maxContainers && consistsOf(id, maxContainerID, isPrintable) {
			parts = append(parts, part{text: string(appendString(nil, id))})
		}
	}
	return parts
}

// messageParts returns the messages by priority: WholeSet, then the shortest first.
func (s Status) messageParts() []part {
	var parts []part
	for key, message := range s.Messages {
		message = strings.ToValidUTF8(message, "\uFFFD")
		parts = append(parts, memberPart(key, truncate(message, maxMessage)))
	}
	slices.SortFunc(parts, func(a, b part) int {
		switch {
		case a.key == WholeSet:
			return -1
		case b.key == WholeSet:
			return 1
		case len(a.text) != len(b.text):
			return len(a.text) - len(b.text)
		}
		return byKey(a, b)
	})
	return parts
}

// appendStatus appends the annotation. Containers and messages are omitted if nil.
func appendStatus(b []byte, hash string, state State, containers, failed, mounted, messages []part) []byte {
	b = append(b, '{')
	if containers != nil {
		b = append(b, `"containers":[`...)
		b = append(appendParts(b, containers), `],`...)
	}
	b = append(b, `"failed":{`...)
	b = append(appendParts(b, failed), '}')
	b = appendNext(b, "hash", hash)
	if messages != nil {
		b = append(b, `,"messages":{`...)
		b = append(appendParts(b, messages), '}')
	}
	b = append(b, `,"mounted":[`...)
	b = append(appendParts(b, mounted), ']')
	b = appendNext(b, "state", string(state))
	return append(b, '}')
}

func appendParts(b []byte, parts []part) []byte {
	for i, p := range parts {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(b, p.text...)
	}
	return b
}

// DecodeStatus parses a ready annotation. It ignores unknown keys and malformed messages, and
// returns empty lists and maps as nil. The error is a [*Refusal] with CodeInvalidGrant.
func DecodeStatus(annotation string) (Status, error) {
	refuse := func(message string) (Status, error) {
		return Status{}, &Refusal{Key: WholeSet, Code: CodeInvalidGrant, Message: "ready annotation: " + message}
	}
	if len(annotation) > MaxAnnotationBytes {
		return refuse("it is too large to be read")
	}
	raw := []byte(annotation)
	if !json.Valid(raw) {
		return refuse("it is not valid JSON")
	}
	top, ok := members(raw, "hash", "state", "mounted", "failed", "messages", "containers")
	if !ok {
		return refuse("it is not an object")
	}
	hash, state := top["hash"].text(""), top["state"].text("")
	if hash.fault != "" {
		return refuse("hash " + hash.fault)
	}
	s := Status{Hash: hash.text, State: State(state.text)}
	if s.State != StateReady && s.State != StateDegraded && s.State != StateFailed {
		return refuse("state is not ready, degraded or failed")
	}
	if !decodeOptional(top["mounted"], &s.Mounted) {
		return refuse("mounted is not a list of targets")
	}
	if !decodeOptional(top["failed"], &s.Failed) {
		return refuse("failed does not map targets to codes")
	}
	if !decodeOptional(top["messages"], &s.Messages) {
		s.Messages = nil
	}
	if !decodeOptional(top["containers"], &s.Containers) || len(s.Containers) == 0 {
		s.Containers = nil
	}
	slices.Sort(s.Mounted)
	return s.normalize(), nil
}

// decodeOptional decodes a member and reports success. An absent or null member leaves into
// unchanged.
func decodeOptional[T any](m member, into *T) bool {
	return m.fault == "" && (m.raw == nil || json.Unmarshal(m.raw, into) == nil)
}

// normalize replaces empty lists and maps with nil, so that equal statuses compare equal.
func (s Status) normalize() Status {
	if len(s.Mounted) == 0 {
		s.Mounted = nil
	}
	if len(s.Failed) == 0 {
		s.Failed = nil
	}
	if len(s.Messages) == 0 {
		s.Messages = nil
	}
	return s
}
