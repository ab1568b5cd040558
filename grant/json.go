package grant

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Reasons for rejecting a value. Each completes a sentence that starts with the field's name.
const (
	faultType      = "is not a string"
	faultBool      = "is not true or false"
	faultDuplicate = "is given more than once: write it once"
	faultSpelling  = "is misspelled: write it exactly as shown here"
	faultText      = "is not valid Unicode text"
)

// member is the value of one key of a JSON object.
type member struct {
	raw   json.RawMessage // nil if the key is absent
	fault string          // why the value is rejected; "" if it is not
}

// members returns the values of the named keys of a JSON object, or false if raw is not an object.
// A variant spelling ("Mode", "allowExec") is a fault rather than an unknown key, so that "Mode":
// "ro" cannot result in a writable mount. raw must be valid JSON.
func members(raw []byte, names ...string) (map[string]member, bool) {
	dec := json.NewDecoder(bytes.NewReader(raw))
	if token, err := dec.Token(); err != nil || token != json.Delim('{') {
		return nil, false
	}
	found := make(map[string]member, len(names))
	for dec.More() {
		key, err := dec.Token()
		if err != nil {
			return nil, false
		}
		var value json.RawMessage
		if err := dec.Decode(&value); err != nil {
			return nil, false
		}
		written, _ := key.(string)
		i := slices.IndexFunc(names, func(name string) bool { return foldKey(name) == foldKey(written) })
		if i < 0 {
			continue
		}
		name := names[i]
		m := member{raw: value}
		if written != name {
			m.fault = faultSpelling
		} else if _, again := found[name]; again {
			m.fault = faultDuplicate
		}
		found[name] = m
	}
	return found, true
}

// foldKey normalizes a key's case and underscores.
func foldKey(key string) string { return strings.ToLower(strings.ReplaceAll(key, "_", "")) }

// elements returns the elements of a JSON array, or false if raw is not an array. It stops after
// limit+1, so that the caller can detect an oversized array without loading it. raw must be valid
// JSON.
func elements(raw []byte, limit int) ([][]byte, bool) {
	dec := json.NewDecoder(bytes.NewReader(raw))
	if token, err := dec.Token(); err != nil || token != json.Delim('[') {
		return nil, false
	}
	var items [][]byte
	for dec.More() && len(items) <= limit {
		var value json.RawMessage
		if err := dec.Decode(&value); err != nil {
			return nil, false
		}
		items = append(items, value)
	}
	return items, true
}

// text decodes a member as a string, which is "" if it is absent or has a fault.
func (m member) text() (text, fault string) {
	if m.fault != "" || m.raw == nil {
		return "", m.fault
	}
	if m.raw[0] != '"' { // Unmarshal would accept null.
		return "", faultType
	}
	if err := json.Unmarshal(m.raw, &text); err != nil {
		return "", faultType
	}
	if !isValidText(m.raw) {
		return "", faultText
	}
	return text, ""
}

// isValidText reports whether a JSON string is valid Unicode. encoding/json replaces invalid UTF-8
// and lone surrogates with U+FFFD, which would turn a source into a different path.
func isValidText(raw []byte) bool {
	withoutPairs := escapedBackslashOrPair.ReplaceAll(raw, nil)
	return utf8.Valid(raw) && !escapedSurrogate.Match(withoutPairs)
}

var (
	escapedBackslashOrPair = regexp.MustCompile(`\\\\|\\u(?i:d[89ab]..\\ud[c-f]..)`)
	escapedSurrogate       = regexp.MustCompile(`\\u(?i:d[89a-f])`)
)

// object is a JSON object to encode.
type object map[string]any

// withOptional sets the members in o, and returns o. A member that is "" or 0 is removed from o instead.
func (o object) withOptional(members object) object {
	for key, value := range members {
		o[key] = value
		if value == "" || value == 0 {
			delete(o, key)
		}
	}
	return o
}

// canonical returns v as compact JSON with sorted keys: only ASCII, lower-case escapes, DEL escaped,
// and "<", ">" and "&" unescaped. Invalid UTF-8 is written as U+FFFD.
func canonical(v any) []byte {
	var text strings.Builder
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(v) // cannot fail for this package's types
	ascii := make([]byte, 0, text.Len())
	runes := []rune(strings.TrimSuffix(text.String(), "\n"))
	for _, unit := range utf16.Encode(runes) {
		if unit < 0x7f {
			ascii = append(ascii, byte(unit))
		} else {
			ascii = fmt.Appendf(ascii, `\u%04x`, unit)
		}
	}
	return ascii
}
