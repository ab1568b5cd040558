package grant

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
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
	// Copies are all writable copies of the Pod, mounted or not, sorted by target and ID. While copies exist, the agent
	// reports a status even without a grant annotation; its Hash is then "".
	Copies []Copy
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
// entry per code as long as possible. It keeps Copies. The number of dropped entries is reported in the message for
// WholeSet, unless Messages already has that key.
func (s Status) Encode() string {
	out := encodedStatus{Hash: validHash(s.Hash), State: StateFailed, Mounted: []string{}, Failed: map[string]Code{}, Messages: map[string]string{}}
	if s.State == StateReady || s.State == StateDegraded {
		out.State = s.State
	}
	for _, id := range s.Containers {
		if len(out.Containers) < maxContainers && consistsOf(id, maxContainerID, isPrintable) {
			out.Containers = append(out.Containers, id)
		}
	}
	room := budget(maxStatus - len(canonical(out)) - len(`"copies":[],"messages":{},`) - maxOmissionNote)
	for _, c := range slices.SortedFunc(slices.Values(s.Copies), byTargetAndID) {
		if room.take(c.members()) {
			out.Copies = append(out.Copies, c.members())
		}
	}
	for _, key := range s.failedByPriority() {
		if room.take(key, s.Failed[key]) {
			out.Failed[key] = s.Failed[key]
		}
	}
	mounted := slices.Compact(slices.Sorted(slices.Values(s.Mounted)))
	for _, target := range mounted {
		if room.take(target) {
			out.Mounted = append(out.Mounted, target)
		}
	}
	failedDropped := len(s.Failed) - len(out.Failed)
	mountedDropped := len(mounted) - len(out.Mounted)
	if _, exists := s.Messages[WholeSet]; !exists && failedDropped+mountedDropped > 0 {
		out.Messages[WholeSet] = fmt.Sprintf("The status is too long: %d failures and %d mounts are not listed.", failedDropped, mountedDropped)
	}
	for _, key := range s.messagesByPriority() {
		if message := shortMessage(s.Messages[key]); room.take(key, message) {
			out.Messages[key] = message
		}
	}
	return string(canonical(out))
}

// encodedStatus is the annotation. Its fields are sorted by key.
type encodedStatus struct {
	Containers []string          `json:"containers,omitempty"`
	Copies     []object          `json:"copies,omitempty"`
	Failed     map[string]Code   `json:"failed"`
	Hash       string            `json:"hash"`
	Messages   map[string]string `json:"messages,omitempty"`
	Mounted    []string          `json:"mounted"`
	State      State             `json:"state"`
}

// budget is the number of bytes that are left in the annotation.
type budget int

// take reports whether values fit into the budget, and subtracts their encoded size if they do. values are one element
// of an array, or the key and the value of one member of an object.
func (b *budget) take(values ...any) bool {
	size := budget(len(canonical(values)) - 1) // one of the brackets stands for the comma
	if size > *b {
		return false
	}
	*b -= size
	return true
}

func byTargetAndID(a, b Copy) int {
	return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.ID, b.ID))
}

func shortMessage(text string) string {
	return truncate(strings.ToValidUTF8(text, "\uFFFD"), maxMessage)
}

// failedByPriority returns the keys of Failed by priority: WholeSet, then one entry per code, then
// the rest.
func (s Status) failedByPriority() []string {
	var first, rest []string
	seen := make(map[Code]bool)
	for _, key := range slices.Sorted(maps.Keys(s.Failed)) {
		code := s.Failed[key]
		switch {
		case key == WholeSet:
			first = slices.Insert(first, 0, key)
		case !seen[code]:
			first = append(first, key)
		default:
			rest = append(rest, key)
		}
		seen[code] = true
	}
	return append(first, rest...)
}

// messagesByPriority returns the keys of Messages: WholeSet, then the shortest first.
func (s Status) messagesByPriority() []string {
	sizes := map[string]int{}
	for key, message := range s.Messages {
		if key != WholeSet {
			sizes[key] = len(canonical([]string{key, shortMessage(message)}))
		}
	}
	return slices.SortedFunc(maps.Keys(s.Messages), func(a, b string) int { return cmp.Or(sizes[a]-sizes[b], strings.Compare(a, b)) })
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
	top, ok := members(raw, "hash", "state", "mounted", "failed", "messages", "containers", "copies")
	if !ok {
		return refuse("it is not an object")
	}
	hash, fault := top["hash"].text()
	state, _ := top["state"].text()
	if fault != "" {
		return refuse("hash " + fault)
	}
	s := Status{Hash: hash, State: State(state)}
	if s.State != StateReady && s.State != StateDegraded && s.State != StateFailed {
		return refuse("state is not ready, degraded or failed")
	}
	if !decodeOptional(top["mounted"], &s.Mounted) {
		return refuse("mounted is not a list of targets")
	}
	if !decodeOptional(top["failed"], &s.Failed) {
		return refuse("failed does not map targets to codes")
	}
	if !decodeOptional(top["copies"], &s.Copies) {
		return refuse("copies is not a list of copies")
	}
	decodeOptional(top["messages"], &s.Messages)
	decodeOptional(top["containers"], &s.Containers)
	slices.Sort(s.Mounted)
	return s, nil
}

// decodeOptional decodes a list or a map that may be absent, and reports whether it is well-formed. It leaves into nil
// if there is no element, so that equal statuses compare equal.
func decodeOptional[T any](m member, into *T) bool {
	if m.fault != "" {
		return false
	}
	if m.raw == nil {
		return true
	}
	var value T
	if err := json.Unmarshal(m.raw, &value); err != nil {
		return false
	}
	if reflect.ValueOf(value).Len() > 0 {
		*into = value
	}
	return true
}
