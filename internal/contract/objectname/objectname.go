// Package objectname derives the names of the Workspaces and MountSnapshots of a service's users, so that each user can
// choose any name. docs/reference/workspaces.md defines the format, which the chart's admission-authors.yaml and
// python/src/node_mounts/_object_names.py implement too. A name proves no ownership: an object's spec does.
package objectname

import (
	"crypto/sha256"
	"fmt"
	"net/url"
	"regexp"
	"strings"
)

const prefixPattern = `u--[-.a-z0-9]+?\.[0-9a-f]{24}\.`

const (
	escapeMark = "e--"
	homeMark   = "h--"
	dnsLabel   = `[a-z0-9]([-a-z0-9]*[a-z0-9])?`
)

var (
	leadingPrefix    = regexp.MustCompile("^" + prefixPattern)
	commandOrDerived = regexp.MustCompile("`[^`]*`|\\b" + prefixPattern + `|\b` + escapeMark + `[-a-z0-9]+`)
	plainName        = regexp.MustCompile(`^[-\w.:@+=]+$`) // no shell or terminal interprets these characters
	dnsName          = regexp.MustCompile(`^` + dnsLabel + `(\.` + dnsLabel + `)*$`)
	homeName         = regexp.MustCompile(`^` + homeMark + `[0-9a-f]{32}$`)
	needsEscape      = regexp.MustCompile(`[^a-z0-9]`)
)

// Escape turns a plain name, such as thread_Abc, into one that Kubernetes accepts. It leaves a name as it is if
// Kubernetes accepts it already, or if it has a character that no plain name may have.
func Escape(name string) string {
	if dnsName.MatchString(name) || !plainName.MatchString(name) {
		return name
	}
	return escapeMark + needsEscape.ReplaceAllStringFunc(name, func(c string) string { return fmt.Sprintf("-%x", c) })
}

// unescape reverses Escape, and leaves any name that Escape does not produce.
func unescape(name string) string {
	plain, err := url.PathUnescape(strings.ReplaceAll(strings.TrimPrefix(name, escapeMark), "-", "%"))
	if err != nil || Escape(plain) != name {
		return name
	}
	return plain
}

// Prefix returns what precedes each plain name of a service's user, or "" if user is "".
func Prefix(policy, user string) string {
	if user == "" {
		return ""
	}
	digest := sha256.Sum256([]byte(user))
	return fmt.Sprintf("u--%s.%x.", policy, digest[:12])
}

// Home returns the name of a workspace that keeps a sandbox's $HOME. prefix is a result of Prefix.
func Home(prefix, sandbox string) string {
	return fmt.Sprintf("%s%s%.16x", prefix, homeMark, sha256.Sum256([]byte(sandbox)))
}

// IsHome reports whether a name has the form of a result of Home.
func IsHome(name string) bool { return homeName.MatchString(Plain(name)) }

// Split returns the prefix of an object's name, or "", and the name that its user has chosen.
func Split(name string) (prefix, plain string) {
	prefix = leadingPrefix.FindString(name)
	return prefix, unescape(name[len(prefix):])
}

// Plain returns the name that an object's user has chosen.
func Plain(name string) string {
	_, plain := Split(name)
	return plain
}

// PlainText replaces the derived names in a message with the plain ones. Commands in backticks stay as they are,
// because kubectl needs the object's name.
func PlainText(message string) string {
	return commandOrDerived.ReplaceAllStringFunc(message, Plain)
}
