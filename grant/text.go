package grant

import (
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxQuoted is the length in bytes of the longest input that a message quotes.
const maxQuoted = 80

// trimSpace trims white space, including the separators U+001C to U+001F. unicode.IsSpace excludes
// those, but other implementations of the protocol trim them, and a difference would change the
// hash.
func trimSpace(s string) string { return strings.TrimFunc(s, isSpace) }

func isSpace(r rune) bool {
	isSeparator := r >= 0x1c && r <= 0x1f
	return unicode.IsSpace(r) || isSeparator
}

// truncate shortens s to at most limit bytes without splitting a rune.
func truncate(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	for limit > 0 && !utf8.RuneStart(s[limit]) {
		limit--
	}
	return s[:limit]
}

// describeField returns a field's name and quoted value for a message. Messages appear in
// annotations and events, so a value that may hold credentials is omitted.
func describeField(field, s string) string {
	if mayHoldCredentials(s) {
		return field + " (not repeated here, it may hold credentials)"
	}
	return field + " " + strconv.Quote(s) // escapes control characters
}

// mayHoldCredentials reports whether s is unsafe to quote: text before "@" or after ":" may be a
// password, a query may hold a token, and a long text may be a key. It applies to every field and
// kind, because a URL may have been put in the wrong one.
func mayHoldCredentials(s string) bool {
	return len(s) > maxQuoted || strings.ContainsAny(s, "@:?#=&%")
}

// consistsOf reports whether s has 1 to limit bytes, all of which satisfy ok.
func consistsOf(s string, limit int, ok func(byte) bool) bool {
	if s == "" || len(s) > limit {
		return false
	}
	for i := range len(s) {
		if !ok(s[i]) {
			return false
		}
	}
	return true
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }
func isLower(c byte) bool { return c >= 'a' && c <= 'z' }
func isUpper(c byte) bool { return c >= 'A' && c <= 'Z' }
func isAlnum(c byte) bool { return isDigit(c) || isLower(c) || isUpper(c) }

// isName accepts the bytes of targets, buckets and bridge uids.
func isName(c byte) bool { return isAlnum(c) || strings.IndexByte("._-", c) >= 0 }

func isPrintable(c byte) bool { return c >= 0x20 && c <= 0x7e }
func isLowerHex(c byte) bool  { return strings.IndexByte("0123456789abcdef", c) >= 0 }

// maxSegments is the maximum number of path segments in a target.
const maxSegments = 3

// validTarget accepts names that are not hidden, cannot be read as a command-line
// flag, and leave room for a suffix in a 255-byte file name.
func validTarget(s string) bool {
	names := strings.Split(s, "/")
	return len(names) <= maxSegments && !slices.ContainsFunc(names, func(name string) bool {
		return !consistsOf(name, 127, isName) || name[0] == '.' || name[0] == '-'
	})
}

// Overlap reports whether two targets are equal or nested. A Pod cannot mount both.
func Overlap(a, b string) bool {
	return strings.HasPrefix(a+"/", b+"/") || strings.HasPrefix(b+"/", a+"/")
}

// validObjectName accepts a DNS subdomain, which the Kubernetes API requires as the name of a Secret, a
// PersistentVolumeClaim or a custom resource.
func validObjectName(s string) bool {
	if len(s) > 253 {
		return false
	}
	for label := range strings.SplitSeq(s, ".") {
		ok := consistsOf(label, 253, func(c byte) bool { return isDigit(c) || isLower(c) || c == '-' })
		if !ok || label[0] == '-' || label[len(label)-1] == '-' {
			return false
		}
	}
	return true
}

// sanitizeUID returns the trimmed uid, or "" if it is not safe to display. The uid is
// informational, so an invalid one does not fail the mount.
func sanitizeUID(s string) string {
	s = trimSpace(s)
	if len(s) > 128 || !utf8.ValidString(s) || strings.ContainsFunc(s, unicode.IsControl) {
		return ""
	}
	return s
}
