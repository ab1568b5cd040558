package grant

import (
	"errors"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"unicode"
)

// A Repository is the parsed source of a Git mount.
type Repository struct {
	Scheme string // "https", "ssh", or "" for USER@HOST:PATH
	User   string // "" for HTTPS
	Host   string // as written: an IPv6 address is in brackets
	Port   uint16 // 0 unless the URL names one
	Path   string // as written: it starts with a slash if there is a scheme
}

// sshLogin matches an SSH address up to its host. The user cannot be mistaken for an option, a path or a transport.
var sshLogin = regexp.MustCompile(`^(ssh://)?(\w[\w.-]{0,63})@`)

// ParseRepository parses the URL of a repository. It allows only transports that cannot read the node's files or run a
// command, and nothing that git or ssh could parse as a flag. No error quotes the URL.
func ParseRepository(text string) (Repository, error) {
	var r Repository
	if problem := r.parse(text); problem != "" {
		return Repository{}, errors.New("the address " + problem)
	}
	return r, nil
}

func gitSource(text string) (cleaned, problem string) { return text, new(Repository).parse(text) }

func (r *Repository) parse(text string) (problem string) {
	login := sshLogin.FindStringSubmatch(text)
	switch {
	case len(text) > maxRemote:
		return "is longer than 2048 bytes: use a shorter URL"
	case strings.ContainsFunc(text, isSpaceOrControl):
		return problemSpace
	case strings.ContainsAny(text, `?#\`):
		return "has a query, a fragment or a backslash: write the URL without it"
	case strings.HasPrefix(text, "https://"):
		r.Scheme = "https"
		return r.parseURL(text[len("https://"):])
	case login != nil && login[1] != "":
		r.Scheme, r.User = "ssh", login[2]
		return r.parseURL(text[len(login[0]):])
	case login != nil && !strings.Contains(text, "://"):
		host, path, found := cutHost(text[len(login[0]):])
		if !found || !validHost(host) {
			return problemHost
		}
		r.User, r.Host, r.Path = login[2], host, path
		return repositoryProblem(strings.TrimPrefix(path, "/"))
	}
	return "is not https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH, without a password"
}

// parseURL parses host[:port]/path. git and servers decode percent escapes at different stages,
// so the path must be safe both before and after decoding.
func (r *Repository) parseURL(rest string) (problem string) {
	authority, path, _ := strings.Cut(rest, "/")
	if strings.Contains(authority, "@") {
		return `has credentials in its address: remove the user name or token up to the "@", and name a Secret instead`
	}
	r.Host, r.Path = authority, "/"+path
	if i := strings.LastIndexByte(authority, ':'); i > strings.LastIndexByte(authority, ']') {
		port, err := strconv.ParseUint(authority[i+1:], 10, 16)
		if err != nil || port == 0 {
			return "has a port that is not a number from 1 to 65535"
		}
		r.Host, r.Port = authority[:i], uint16(port)
	}
	if !validHost(r.Host) {
		return problemHost
	}
	if problem := repositoryProblem(path); problem != "" {
		return problem
	}
	decoded, err := url.PathUnescape(path)
	if err != nil {
		return "has an invalid percent escape: write a percent sign as %25"
	}
	if strings.ContainsFunc(decoded, unicode.IsControl) || strings.Contains(decoded, `\`) {
		return "hides a control character or a backslash in an escape: remove it"
	}
	return repositoryProblem(decoded)
}

// repositoryProblem checks the path of a repository. One trailing slash is allowed.
func repositoryProblem(path string) string {
	for segment := range strings.SplitSeq(strings.TrimSuffix(path, "/"), "/") {
		switch {
		case segment == "":
			return "names no repository, or has an empty path segment"
		case segment == "." || segment == "..":
			return problemDotSegment
		case segment == "-":
			return `is the address of a web page, not of a repository: remove "/-" and the rest`
		case segment[0] == '-':
			return `has a path segment that starts with "-"`
		}
	}
	return ""
}
