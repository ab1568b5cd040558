// Package objectname derives the names of the Workspaces and MountSnapshots of a service's users, so that each user can
// choose any name. docs/reference/workspaces.md defines the format, which the chart's admission-authors.yaml and
// python/src/node_mounts/_object_names.py implement too. A name proves no ownership: an object's spec does.
package objectname

import (
	"crypto/sha256"
	"fmt"
	"regexp"
)

const prefixPattern = `u--[-.a-z0-9]+?\.[0-9a-f]{24}\.`

var (
	leadingPrefix   = regexp.MustCompile("^" + prefixPattern)
	commandOrPrefix = regexp.MustCompile("(`[^`]*`)|\\b" + prefixPattern)
)

// Prefix returns what precedes each plain name of a service's user, or "" if user is "".
func Prefix(policy, user string) string {
	if user == "" {
		return ""
	}
	digest := sha256.Sum256([]byte(user))
	return fmt.Sprintf("u--%s.%x.", policy, digest[:12])
}

// Split returns the two parts of an object's name. The prefix is "" unless the name is derived.
func Split(name string) (prefix, plain string) {
	prefix = leadingPrefix.FindString(name)
	return prefix, name[len(prefix):]
}

// Plain returns the name that an object's user has chosen.
func Plain(name string) string {
	_, plain := Split(name)
	return plain
}

// PlainText replaces the derived names in a message with the plain ones. Commands in backticks stay as they are,
// because kubectl needs the object's name.
func PlainText(message string) string { return commandOrPrefix.ReplaceAllString(message, "$1") }
