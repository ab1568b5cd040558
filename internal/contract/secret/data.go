package secret

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/datalayer/node-mounts/internal/usertext"
)

// redacted replaces a Data in all output.
const redacted = "[redacted]"

// Data holds the values of one Secret. Only Value exposes them: every fmt verb, encoder and logger
// prints "[redacted]".
//
// The values are kept in a closure because fmt bypasses formatting methods for some verbs and for
// unexported fields of other structs. It would then print the content of a map or a pointer's
// target, but for a function it prints only the address.
type Data struct {
	values func() map[string][]byte
}

// NewData returns a Data with a deep copy of src.
func NewData(src map[string][]byte) Data {
	values := make(map[string][]byte, len(src))
	for k, v := range src {
		values[k] = slices.Clone(v)
	}
	return Data{values: func() map[string][]byte { return values }}
}

func (d Data) all() map[string][]byte {
	if d.values == nil {
		return nil
	}
	return d.values()
}

// Value returns a copy of the value for key, and whether it is present and non-empty. The caller
// must keep the bytes out of logs.
func (d Data) Value(key string) ([]byte, bool) {
	v := d.all()[key]
	return slices.Clone(v), len(v) > 0
}

// Text returns the value for key as [usertext.Value] cleans it, or "" if there is none. A value from a file usually ends
// in a newline. The caller must keep the result out of logs.
func (d Data) Text(key string) string { return usertext.Value(d.all()[key]) }

// Keys returns the sorted keys.
func (d Data) Keys() []string { return slices.Sorted(maps.Keys(d.all())) }

// Equal reports whether d and o have the same keys and values.
func (d Data) Equal(o Data) bool { return maps.EqualFunc(d.all(), o.all(), bytes.Equal) }

// Format implements fmt.Formatter, for every verb and flag.
func (Data) Format(s fmt.State, _ rune) { _, _ = io.WriteString(s, redacted) }

// MarshalText implements encoding.TextMarshaler, and with it JSON, YAML and slog.
func (Data) MarshalText() ([]byte, error) { return []byte(redacted), nil }
