package grant

import (
	"net/netip"
	"strings"
	"unicode"
)

// Limits of sources, in bytes. The first two are the kernel's PATH_MAX and
// NAME_MAX: a longer path could only fail later, with ENAMETOOLONG.
const (
	maxPath    = 4096
	maxSegment = 255
	maxRemote  = 2048
)

const (
	problemDotSegment = `has a "." or ".." segment: write the path without them`
	problemHost       = "does not name a host: use a DNS name, an IPv4 address, or an IPv6 address in brackets"
	problemSpace      = "has white space or a control character: remove it"
)

// relativeSource cleans a path beneath a volume. It refuses ".." lexically: openat2 with
// RESOLVE_BENEATH accepts "a/../b", which is not the directory that a reviewer or a policy would
// expect.
func relativeSource(text string) (cleaned, problem string) {
	if strings.ContainsAny(text, "\\\x00") {
		return "", `has a backslash or a NUL: separate directories with "/"`
	}
	cleaned, problem = joinSegments(text)
	switch {
	case problem != "":
		return "", problem
	case cleaned == "":
		return "", "names no directory: write a path beneath the volume"
	case len(cleaned) > maxPath:
		return "", "is longer than 4096 bytes: use a shorter path"
	}
	return cleaned, ""
}

// joinSegments drops empty path segments, including leading and trailing slashes.
func joinSegments(text string) (joined, problem string) {
	var b strings.Builder
	for segment := range strings.SplitSeq(text, "/") {
		switch {
		case segment == "":
			continue
		case segment == "." || segment == "..":
			return "", problemDotSegment
		case len(segment) > maxSegment:
			return "", "has a segment longer than 255 bytes: use shorter names"
		}
		if b.Len() > 0 {
			b.WriteByte('/')
		}
		b.WriteString(segment)
	}
	return b.String(), ""
}

// bucketSource cleans bucket[/prefix]. Naming rules differ between object stores, so it refuses
// only names that could be mistaken for something else, such as a flag or a URL.
func bucketSource(text string) (cleaned, problem string) {
	cleaned, problem = relativeSource(text)
	if problem != "" {
		return "", problem
	}
	bucket, _, _ := strings.Cut(cleaned, "/")
	if !consistsOf(bucket, maxSegment, isName) || bucket[0] == '-' {
		return "", "does not start with a bucket name: write BUCKET or BUCKET/PREFIX, not a URL or an ARN, with letters, digits, '.', '_' and '-' in BUCKET"
	}
	return cleaned, ""
}

// bridgeSource validates the uid of a bridge, which becomes part of a URL.
func bridgeSource(text string) (cleaned, problem string) {
	cleaned, problem = relativeSource(text)
	if problem != "" {
		return "", problem
	}
	if !consistsOf(cleaned, maxSegment, isName) || cleaned[0] == '-' {
		return "", "is not the uid of a bridge: use one segment of letters, digits, '.', '_' and '-'"
	}
	return cleaned, ""
}

// noSource accepts only the empty source.
func noSource(text string) (cleaned, problem string) {
	if text != "" {
		return "", "is set, but this kind has none: remove it"
	}
	return "", ""
}

// secretSource validates the name of a Secret.
func secretSource(text string) (cleaned, problem string) {
	if !validObjectName(text) {
		return "", "is not the name of a Kubernetes Secret: use lower-case letters, digits, '-' and '.'"
	}
	return text, ""
}

// nfsSource cleans host:/export. Empty segments are dropped ("h:/a//b/" becomes "h:/a/b"), but an
// export that starts with "//" is refused. So is a comma, which could inject a mount option.
func nfsSource(text string) (cleaned, problem string) {
	if len(text) > maxRemote {
		return "", "is longer than 2048 bytes: use a shorter export"
	}
	host, export, found := cutHost(text)
	isURL := strings.HasPrefix(export, "//") // "nfs://server/export" would otherwise name an export of the host nfs.
	if !found || !strings.HasPrefix(export, "/") || isURL {
		return "", "is not of the form host:/export"
	}
	if !validHost(host) {
		return "", problemHost
	}
	if strings.ContainsFunc(export, isSpaceOrControl) {
		return "", problemSpace
	}
	if strings.ContainsAny(export, ",\\") {
		return "", "has a comma or a backslash in its export: remove it, mount options are not part of a source"
	}
	joined, problem := joinSegments(export)
	if problem != "" {
		return "", problem
	}
	return host + ":/" + joined, ""
}

// cutHost splits host:rest, where an IPv6 host is in brackets.
func cutHost(text string) (host, rest string, found bool) {
	end := strings.IndexByte(text, ']') + 1
	if !strings.HasPrefix(text, "[") {
		end = 0
	}
	i := strings.IndexByte(text[end:], ':')
	if i < 0 {
		return "", "", false
	}
	return text[:end+i], text[end+i+1:], true
}

// validHost accepts a DNS name, an IPv4 address, or an IPv6 address in brackets.
func validHost(host string) bool {
	if inner, ok := strings.CutPrefix(host, "["); ok {
		inner, closed := strings.CutSuffix(inner, "]")
		address, err := netip.ParseAddr(inner)
		if !closed || err != nil {
			return false
		}
		return address.Is6() && address.Zone() == ""
	}
	if len(host) > 253 {
		return false
	}
	// A fully qualified name may have a trailing dot.
	for label := range strings.SplitSeq(strings.TrimSuffix(host, "."), ".") {
		ok := consistsOf(label, 63, func(c byte) bool { return isAlnum(c) || c == '-' || c == '_' })
		if !ok || label[0] == '-' || label[len(label)-1] == '-' {
			return false
		}
	}
	return true
}

func isSpaceOrControl(r rune) bool { return isSpace(r) || unicode.IsControl(r) }
