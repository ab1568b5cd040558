package grant

import (
	"bytes"
	"encoding/json"
	"slices"
	"strconv"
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
		name, m := names[i], member{raw: value}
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
func elements(raw []byte, limit int) ([]json.RawMessage, bool) {
	dec := json.NewDecoder(bytes.NewReader(raw))
	if token, err := dec.Token(); err != nil || token != json.Delim('[') {
		return nil, false
	}
	var items []json.RawMessage
	for dec.More() && len(items) <= limit {
		var value json.RawMessage
		if err := dec.Decode(&value); err != nil {
			return nil, false
		}
		items = append(items, value)
	}
	return items, true
}

// text decodes a member as a string, or returns fallback if it is absent.
func (m member) text(fallback string) field {
	switch {
	case m.fault != "":
		return field{fault: m.fault}
	case m.raw == nil:
		return field{text: fallback}
	}
	var s *string
	if err := json.Unmarshal(m.raw, &s); err != nil || s == nil {
		return field{fault: faultType}
	}
	if !isValidText(m.raw) {
		return field{fault: faultText}
	}
	return field{text: *s}
}

// boolean decodes a member as a bool, or returns fallback if it is absent.
func (m member) boolean(fallback bool) (value bool, fault string) {
	switch {
	case m.fault != "":
		return false, m.fault
	case m.raw == nil:
		return fallback, ""
	}
	var b *bool
	if err := json.Unmarshal(m.raw, &b); err != nil || b == nil {
		return false, faultBool
	}
	return *b, ""
}

// isValidText reports whether a JSON string is valid Unicode. encoding/json replaces invalid UTF-8
// and lone surrogates with U+FFFD, which would turn a source into a different path.
func isValidText(raw []byte) bool {
	if !utf8.Valid(raw) {
		return false
	}
	for i := 0; i < len(raw); i++ {
		if raw[i] != '\\' {
			continue
		}
		unit, ok := escapedUnit(raw[i:])
		if !ok {
			i++ // a two-byte escape
			continue
		}
		i += 5
		if !utf16.IsSurrogate(unit) {
			continue
		}
		low, ok := escapedUnit(raw[i+1:])
		if !ok || utf16.DecodeRune(unit, low) == utf8.RuneError {
			return false
		}
		i += 6
	}
	return true
}

// escapedUnit reads the UTF-16 unit of a six-byte escape at the start of raw.
func escapedUnit(raw []byte) (rune, bool) {
	if len(raw) < 6 || raw[0] != '\\' || raw[1] != 'u' {
		return 0, false
	}
	unit, err := strconv.ParseUint(string(raw[2:6]), 16, 16)
	return rune(unit), err == nil
}

// appendString appends s as a canonical JSON string: only ASCII, lower-case escapes, DEL escaped,
// and "<", ">" and "&" unescaped. Invalid UTF-8 is written as U+FFFD.
func appendString(b []byte, s string) []byte {
	b = append(b, '"')
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			b = append(b, '\\', byte(r))
		case r >= 0x20 && r < 0x7f:
			b = append(b, byte(r))
		case r == '\b':
			b = append(b, `\b`...)
		case r == '\f':
			b = append(b, `\f`...)
		case r == '\n':
			b = append(b, `\n`...)
		case r == '\r':
			b = append(b, `\r`...)
		case r == '\t':
			b = append(b, `\t`...)
		case r > 0xffff:
			high, low := utf16.EncodeRune(r)
			b = appendUnit(appendUnit(b, high), low)
		default:
			b = appendUnit(b, r)
		}
	}
	return append(b, '"')
}

func appendUnit(b []byte, unit rune) []byte {
	const digits = "0123456789abcdef"
	return append(b, '\\', 'u', digits[unit>>12&15], digits[unit>>8&15], digits[unit>>4&15], digits[unit&15])
}
