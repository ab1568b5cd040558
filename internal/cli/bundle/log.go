package bundle

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// crashLine matches the parts of a Go crash report that hold no program data: the kind of
// crash, goroutine headers and source positions. The panic value and arguments do not match.
var crashLine = regexp.MustCompile(`\A(panic:|fatal error:|goroutine \d+ \[[a-zA-Z\d ,]+\]:|\t/?[\w./@-]+\.go:\d+)`)

// Log filters the log of an agent, a supervisor or a controller. It keeps the JSON records
// that concern pod, one of the named MountBinding, or no Pod in particular, and the outline of a
// crash. It drops all other lines, including the output of the supervisor's child processes.
func Log(log []byte, pod *corev1.Pod, mountBindings []string) []byte {
	var out bytes.Buffer
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false)
	for line := range bytes.Lines(log) {
		var record map[string]any
		if json.Unmarshal(line, &record) != nil {
			if outline := crashLine.Find(line); outline != nil {
				out.WriteString(string(outline) + "\n")
			}
		} else if concerns(line, pod, mountBindings) {
			_ = enc.Encode(allowedAttributes(record)) // decoded JSON always encodes
		}
	}
	return out.Bytes()
}

// allowedAttributes keeps numbers, booleans, and the strings whose keys our code uses for
// constants and validated names. The text of an error is reduced to its causes.
func allowedAttributes(record map[string]any) map[string]any {
	keys := []string{
		"time", "level", "msg", "version", "kernel", "node", "controller", "action", "target", "kind", "mode", "flags",
		"code", "state", "hash", "use", "id", "took", "holder", "digest",
	}
	out := map[string]any{}
	for key, value := range record {
		switch value := value.(type) {
		case float64, bool:
			out[key] = value
		case string:
			if slices.Contains(keys, key) {
				out[key] = Message(value)
			} else if key == "error" || key == "err" {
				out[key], out["causes"] = Omitted, causes(value)
			}
		}
	}
	return out
}

// concerns reports whether a JSON log record is about pod, one of the named MountBinding, or no
// Pod in particular. The agent and the supervisor identify a Pod by its UID, the controller by
// namespace and name.
func concerns(line []byte, pod *corev1.Pod, mountBindings []string) bool {
	type ref struct{ UID, Namespace, Name string }
	var record struct {
		Pod          json.RawMessage
		MountBinding ref
		UID, Use     string
	}
	if json.Unmarshal(line, &record) != nil {
		return false
	}
	var named ref
	_ = json.Unmarshal(record.Pod, &named) // fails for audit records, which carry the UID elsewhere
	switch {
	case record.MountBinding.Name != "":
		return record.MountBinding.Namespace == pod.Namespace && slices.Contains(mountBindings, record.MountBinding.Name)
	case named.UID == "" && named.Name != "":
		return named.Namespace == pod.Namespace && named.Name == pod.Name
	case record.Pod != nil, record.UID != "", record.Use != "":
		return strings.Contains(string(line), string(pod.UID))
	}
	return true
}
