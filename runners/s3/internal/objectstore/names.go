package objectstore

import (
	"strings"
	"syscall"
	"unicode/utf8"
)

// Limits of a name and of a key, in bytes.
const (
	MaxNameLen = 255
	MaxKeyLen  = 1024
)

// CheckName validates a file name from the kernel. It returns ENAMETOOLONG or EILSEQ.
func CheckName(name string) error {
	switch {
	case len(name) > MaxNameLen:
		return syscall.ENAMETOOLONG
	case !IsValidName(name):
		return syscall.EILSEQ
	}
	return nil
}

// IsValidName reports whether a string can be both a file name and a segment of a key. Names are
// not escaped, so this excludes the characters that XML listings cannot represent. It also hides
// TempDir and the objects of [Store.ProbeConditions].
func IsValidName(segment string) bool {
	isSpecial := segment == "" || segment == "." || segment == ".."
	isReserved := segment == TempDir || strings.HasPrefix(segment, ProbePrefix)
	if isSpecial || isReserved || len(segment) > MaxNameLen {
		return false
	}
	return utf8.ValidString(segment) && !strings.ContainsFunc(segment, isForbiddenInName)
}

// isForbiddenInName reports whether a character is the separator, or one that a listing cannot return. XML has no
// other control characters than white space, and neither U+FFFE nor U+FFFF. U+FFFD is what servers put in their place.
func isForbiddenInName(r rune) bool {
	isWhiteSpace := r == '\t' || r == '\n' || r == '\r'
	isControl := r < ' ' && !isWhiteSpace
	isReplacedInXML := r >= utf8.RuneError && r <= '\uffff'
	return r == '/' || isControl || isReplacedInXML
}

// CheckPrefix validates a prefix that has no leading or trailing slash. Its errors match
// [ErrBadBucket].
func CheckPrefix(prefix string) error {
	for segment := range strings.SplitSeq(prefix, "/") {
		if !IsValidName(segment) {
			return configErrorf(ErrBadBucket, "the prefix %.64q has a segment that is not a valid directory name: empty, \".\", \"..\", longer than %d bytes, not UTF-8, or with a control character", prefix, MaxNameLen)
		}
	}
	if len(prefix) >= MaxKeyLen {
		return configErrorf(ErrBadBucket, "the prefix is too long: it has %d bytes, and a key can have at most %d", len(prefix), MaxKeyLen)
	}
	return nil
}
