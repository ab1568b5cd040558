package policy

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// Variables holds the values of the variables in mounts and patterns. Any of them may be empty.
type Variables struct {
	// User is the name as Kubernetes or the service has it; see EscapeUser and EscapeUserInName.
	User      string
	Namespace string
	// Labels has the keys of the Pod labels that its tenant cannot set, with "" for those that the Pod lacks.
	Labels map[string]string
	// IsAuthor means that User has written the request, and is not trusted like a service.
	IsAuthor bool
}

var (
	// variable matches every $(…), and has the key of a label as its group.
	variable = regexp.MustCompile(`\$\((?:metadata\.labels\['([^']+)'\]|[^)]*)\)`)
	// validValue matches the values that are one path segment without any meaning to a pattern.
	validValue = regexp.MustCompile(`^[A-Za-z0-9%@_-][A-Za-z0-9%@._-]*$`)
)

// EscapeUser returns the text that $(user) expands to in a path. It percent-encodes every byte except lower-case
// letters, digits, '@', '_', '-' and inner dots: "ada@example.org" stays, and "oidc:Ada" becomes "oidc%3A%41da".
// Two names never get the same directory, even on storage that ignores case or trailing dots, or normalizes Unicode.
func EscapeUser(name string) string {
	var b strings.Builder
	for i, c := range []byte(name) {
		innerDot := c == '.' && i > 0 && i < len(name)-1
		safeSymbol := c == '@' || c == '_' || c == '-'
		if isLowerOrDigit(c) || safeSymbol || innerDot {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}

// EscapeUserInName returns the text that $(user) expands to in the name of an object. Lower-case letters and digits
// stay, and so does a '-' or '.' between two of them. Any other byte becomes "--" and two hexadecimal digits, with
// "x-" before it if it is the first: "ada@example.org" becomes "ada--40example.org", and "Ada" "x---41da". Two users
// never get the same name, because only an escape has two dashes in a row, and only a first one has three.
func EscapeUserInName(name string) string {
	plain := func(i int) bool {
		return 0 <= i && i < len(name) && isLowerOrDigit(name[i])
	}
	var b strings.Builder
	for i, c := range []byte(name) {
		isSeparator := c == '-' || c == '.'
		isInnerSeparator := isSeparator && plain(i-1) && plain(i+1)
		switch {
		case plain(i) || isInnerSeparator:
			b.WriteByte(c)
		case i == 0:
			fmt.Fprintf(&b, "x---%02x", c)
		default:
			fmt.Fprintf(&b, "--%02x", c)
		}
	}
	return b.String()
}

func isLowerOrDigit(c byte) bool {
	isLower := 'a' <= c && c <= 'z'
	isDigit := '0' <= c && c <= '9'
	return isLower || isDigit
}

// Request expands the variables of an entry from [v1alpha1.Mount.Grant] or [v1alpha1.Mount.FromSnapshot], and cleans it. The
// caller sets Role, and calls [Request.StartFrom].
func (v Variables) Request(m grant.Mount) (Request, *grant.Refusal) {
	secretTemplate := m.Secret
	if m.Kind == grant.KindSecret {
		secretTemplate = m.Source
	}
	var err error
	m.Source, err = v.ExpandSource(m.Kind, m.Source)
	if err != nil {
		return Request{}, &grant.Refusal{Key: m.Target, Code: grant.CodeInvalidSource, Message: err.Error()}
	}
	m.Secret, err = v.ExpandName(m.Secret)
	if err != nil {
		return Request{}, &grant.Refusal{Key: m.Target, Code: grant.CodeSecretRefused, Message: err.Error()}
	}
	cleaned, err := grant.Clean(m)
	refusal, _ := errors.AsType[*grant.Refusal](err)
	return Request{Mount: cleaned, SizeOmitted: m.Size == 0, secretTemplate: secretTemplate}, refusal
}

// ExpandSource replaces the variables in a source, or in a pattern for sources. A variable without a usable value
// stays, and is an error: an empty one would name another directory, such as the parent of all home folders.
func (v Variables) ExpandSource(kind grant.Kind, text string) (string, error) {
	// The sources of these kinds start with a name, in which $(user) is escaped in another way than in a path.
	var name string
	if slices.Contains([]grant.Kind{grant.KindSecret, grant.KindVolume, grant.KindBucket, grant.KindBridge}, kind) {
		name, _ = v1alpha1.SplitName(text)
	}
	path, pathErr := v.expand(text[len(name):], EscapeUser(v.User))
	name, nameErr := v.ExpandName(name)
	if nameErr != nil {
		return name + path, nameErr
	}
	return name + path, pathErr
}

// ExpandName replaces the variables in the name of a Secret or a MountSnapshot. It escapes $(user) for use in a name.
func (v Variables) ExpandName(text string) (string, error) {
	return v.expand(text, EscapeUserInName(v.User))
}

// expand replaces the variables in text, with user as the value of $(user). The error describes the last variable that
// has no usable value.
func (v Variables) expand(text, user string) (expanded string, err error) {
	expanded = variable.ReplaceAllStringFunc(text, func(reference string) string {
		key := variable.FindStringSubmatch(reference)[1]
		value, listed := v.Labels[key]
		problem := "the Pod has no label " + key
		switch {
		case reference == "$(user)":
			value, problem = user, "$(user) has no value: set spec.user"
		case reference == "$(namespace)":
			value, problem = v.Namespace, "$(namespace) has no value"
		case key == "": // not quoted: in a URL, it may be part of a password
			value, problem = "", "unknown variable: write $(user), $(namespace), or a label as $(metadata.labels['KEY'])"
		case !listed:
			problem = "the label " + key + " may not be used: it is not listed in the chart's controller.labels"
		}
		if !validValue.MatchString(value) {
			err = errors.New(problem)
			return reference
		}
		return value
	})
	return expanded, err
}

// LabelKeys returns the keys of the Pod labels that a pattern refers to.
func LabelKeys(pattern v1alpha1.Pattern) (keys []string) {
	for _, match := range variable.FindAllStringSubmatch(pattern, -1) {
		if match[1] != "" {
			keys = append(keys, match[1])
		}
	}
	return keys
}
