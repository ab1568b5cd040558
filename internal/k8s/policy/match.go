package policy

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// A pattern and a source are split into segments by the same function, which also gives equivalent spellings one
// form. Policies only allow, so a spelling that is not recognized here is refused.

const anySegments = "**"

var validPattern = regexp.MustCompile(v1alpha1.SourcePattern)

// matchSource reports whether a rule's pattern matches a cleaned source.
func matchSource(pattern v1alpha1.Pattern, vars Variables, kind grant.Kind, source string) bool {
	switch {
	case pattern == anySegments, kind == grant.KindEmpty:
		return true
	case !validPattern.MatchString(pattern):
		return false
	case kind == grant.KindGit:
		return matchRepository(pattern, vars, source)
	}
	expanded, err := vars.ExpandSource(kind, pattern)
	switch {
	case err != nil:
		return false
	case kind == grant.KindImage:
		return matchImage(expanded, source)
	case kind == grant.KindNFS:
		return matchSegments(exportSegments(expanded), exportSegments(source))
	}
	return matchSegments(segments(expanded), segments(source))
}

// matchName reports whether one of the patterns matches the name of an object.
func matchName(patterns []v1alpha1.Pattern, vars Variables, name string) bool {
	return slices.ContainsFunc(patterns, func(pattern v1alpha1.Pattern) bool {
		expanded, err := vars.ExpandName(pattern)
		return err == nil && validPattern.MatchString(pattern) && matchSegments(segments(expanded), []string{name})
	})
}

func segments(path string) []string {
	return strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
}

// matchSegments matches a path segment by segment. A final "**" matches any further segments, or none.
func matchSegments(pattern, path []string) bool {
	last := len(pattern) - 1
	isOpenEnded := last >= 0 && pattern[last] == anySegments
	if isOpenEnded && len(path) >= last {
		pattern, path = pattern[:last], path[:last]
	}
	return slices.EqualFunc(pattern, path, matchSegment)
}

// matchSegment matches one segment against a pattern with at most one "*".
func matchSegment(pattern, segment string) bool {
	prefix, suffix, hasWildcard := strings.Cut(pattern, "*")
	if !hasWildcard {
		return segment == pattern
	}
	rest, hasPrefix := strings.CutPrefix(segment, prefix)
	return hasPrefix && strings.HasSuffix(rest, suffix)
}

// exportSegments splits host:/export.
func exportSegments(export string) []string {
	host, path, _ := strings.Cut(export, ":/")
	return append([]string{canonicalHost(host)}, segments(path)...)
}

// canonicalHost returns one spelling for all that name the same host. It keeps a trailing dot, because a name without
// one is also looked up in the search domains.
func canonicalHost(host string) string {
	if address, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil && address.Is6() {
		return "[" + address.String() + "]"
	}
	return strings.ToLower(host)
}

// matchRepository matches a Git URL, with or without the suffix ".git". Servers decode percent escapes and some
// ignore what follows a semicolon, so only the policy's own text may match a segment that has either.
func matchRepository(pattern v1alpha1.Pattern, vars Variables, source string) bool {
	literal := strings.TrimSuffix(strings.TrimSuffix(pattern, "/"), ".git")
	expanded, err := vars.ExpandSource(grant.KindGit, literal)
	if err != nil {
		return false
	}
	variableHasEscape := strings.Count(expanded, "%") != strings.Count(literal, "%")
	variableAddsSuffix := strings.HasSuffix(expanded, ".git") // The user "bob.git" must not get the repository of "bob".
	if variableHasEscape || variableAddsSuffix {
		return false
	}
	want := repositorySegments(expanded)
	matches := func(url string) bool {
		path := repositorySegments(url)
		for i, segment := range path {
			isAmbiguous := strings.ContainsAny(strings.ReplaceAll(segment, "%20", ""), "%;") // An escaped space is harmless.
			isSpelledOut := i < len(want) && want[i] == segment
			if isAmbiguous && !isSpelledOut {
				return false
			}
		}
		return matchSegments(want, path)
	}
	source = strings.TrimSuffix(source, "/")
	return matches(source) || matches(strings.TrimSuffix(source, ".git"))
}

// repositorySegments splits a Git URL into its transport, its SSH user, its host and its path. Neither the transports
// nor the users are equivalent: a server may have other directories behind each.
func repositorySegments(url string) []string {
	withServer := func(rest, defaultPort string, start ...string) []string {
		host, path, _ := strings.Cut(rest, "/")
		return slices.Concat(start, []string{canonicalHost(strings.TrimSuffix(host, defaultPort))}, segments(path))
	}
	if rest, isHTTPS := strings.CutPrefix(url, "https://"); isHTTPS {
		return withServer(rest, ":443", "https://") // in the pattern for any host, rest is **
	}
	login, rest, hasUser := strings.Cut(url, "@")
	if user, isSSH := strings.CutPrefix(login, "ssh://"); isSSH && hasUser {
		return withServer(rest, ":22", "ssh://", user)
	}
	brackets := 0 // the length of an IPv6 address in brackets, whose colons do not end the host
	if strings.HasPrefix(rest, "[") {
		brackets = strings.IndexByte(rest, ']') + 1
	}
	host, path, hasPath := strings.Cut(rest[brackets:], ":")
	if !hasUser || !hasPath {
		return nil
	}
	transport := "relative to the home directory"
	if strings.HasPrefix(path, "/") {
		transport = "absolute"
	}
	return append([]string{transport, login, canonicalHost(rest[:brackets] + host)}, segments(path)...)
}

// matchImage matches an image reference. A digest replaces the tag, which the runtime then ignores.
func matchImage(pattern, source string) bool {
	wantPath, wantVersion := grant.SplitImage(pattern)
	path, version := grant.SplitImage(source)
	version = cmp.Or(version, ":latest")
	versionMatches := wantVersion == "" || matchSegment(wantVersion, version)
	return matchSegments(wantPath, path) && versionMatches
}
