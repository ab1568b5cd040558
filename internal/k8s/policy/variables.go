package policy

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// Variables holds the values of a pattern's variables. Any of them may be empty.
type Variables struct {
	// User is the name as Kubernetes or the service has it; see EscapeUser.
	User      string
	Namespace string
	// Labels must contain only those labels of the Pod that its tenant cannot set.
	Labels map[string]string
}

var (
	validPattern = regexp.MustCompile(v1alpha1.SourcePattern)
	// variable has the groups name and label key.
	variable = regexp.MustCompile(`\$\((user|namespace|metadata\.labels\['([^']+)'\])\)`)
	// validValue matches the values that are one path segment without any meaning to a pattern.
	validValue = regexp.MustCompile(`^[A-Za-z0-9%@_-][A-Za-z0-9%@._-]*$`)
)

// EscapeUser returns the text that $(user) expands to. It percent-encodes every byte except lower-case letters,
// digits, '@', '_', '-' and inner dots: "ada@example.org" stays, and "oidc:Ada" becomes "oidc%3A%41da". Two names
// never get the same directory, even on storage that ignores case or trailing dots, or normalizes Unicode.
func EscapeUser(name string) string {
	var b strings.Builder
	for i, c := range []byte(name) {
		innerDot := c == '.' && i > 0 && i < len(name)-1
		if innerDot || 'a' <= c && c <= 'z' || '0' <= c && c <= '9' || c == '@' || c == '_' || c == '-' {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}

// Expand replaces the variables of a pattern. ok is false if the pattern is invalid or a variable has no usable
// value; it then matches nothing.
func (v Variables) Expand(pattern v1alpha1.Pattern) (expanded string, ok bool) {
	ok = validPattern.MatchString(string(pattern))
	expanded = variable.ReplaceAllStringFunc(string(pattern), func(reference string) string {
		var value string
		switch match := variable.FindStringSubmatch(reference); match[1] {
		case "user":
			value = EscapeUser(v.User)
		case "namespace":
			value = v.Namespace
		default:
			value = v.Labels[match[2]]
		}
		ok = ok && validValue.MatchString(value)
		return value
	})
	return expanded, ok
}

// LabelKeys returns the keys of the Pod labels that a pattern refers to.
func LabelKeys(pattern v1alpha1.Pattern) (keys []string) {
	for _, match := range variable.FindAllStringSubmatch(string(pattern), -1) {
		if match[2] != "" {
			keys = append(keys, match[2])
		}
	}
	return keys
}
