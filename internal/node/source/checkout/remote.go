package checkout

import (
	"net/netip"
	"regexp"
	"strconv"
	"strings"
)

type transport uint8

const (
	overHTTPS transport = iota
	overSSH
)

func (t transport) defaultPort() uint16 {
	if t == overSSH {
		return 22
	}
	return 443
}

// remote is a parsed repository URL.
type remote struct {
	transport transport
	url       string // normalized; this is what git receives
	host      string // lower case, without brackets or a trailing dot
	port      uint16
	// login and path are the user and the repository of an ssh address.
	login, path string
}

var fullSHA = regexp.MustCompile(`\A[0-9a-f]{40}\z`)

// sshLogin matches an SSH address up to its host.
var sshLogin = regexp.MustCompile(`\A(ssh://)?\w[\w.-]*@`)

// parseRemote parses a URL that package grant has validated. It repeats the checks that address
// pinning depends on: if git parsed a different host from the URL, it would connect to an unchecked
// address.
func parseRemote(text string) (remote, error) {
	var r remote
	prefix := sshLogin.FindString(text)
	switch {
	case strings.ContainsAny(text, "?#\\ \t\r\n\x00"):
		return remote{}, newError(Invalid, "the address contains a character that is not allowed in a repository URL")
	case strings.HasPrefix(text, "https://"):
		prefix, r.transport = "https://", overHTTPS
	case strings.HasPrefix(prefix, "ssh://"):
		r.transport = overSSH
	case prefix != "" && !strings.Contains(text, "://"):
		return parseSCPRemote(prefix, text[len(prefix):])
	default:
		return remote{}, newError(Invalid, "the address is not https://, ssh://user@ or user@host:path")
	}
	r.port = r.transport.defaultPort()
	authority, path, found := strings.Cut(strings.TrimPrefix(text, prefix), "/")
	if !found || path == "" || strings.Contains(authority, "@") {
		return remote{}, newError(Invalid, "the address has no repository path, or contains a credential")
	}
	host := authority
	if i := strings.LastIndexByte(authority, ':'); i > strings.LastIndexByte(authority, ']') {
		port, err := strconv.ParseUint(authority[i+1:], 10, 16)
		if err != nil || port == 0 {
			return remote{}, newError(Invalid, "the address has an invalid port")
		}
		host, r.port = authority[:i], uint16(port)
	}
	if err := r.setHost(host); err != nil {
		return remote{}, err
	}
	r.url = prefix + r.bracketed()
	if r.port != r.transport.defaultPort() {
		r.url += ":" + strconv.Itoa(int(r.port))
	}
	r.url += "/" + path
	r.login, r.path = strings.TrimSuffix(strings.TrimPrefix(prefix, "ssh://"), "@"), "/"+path
	return r, nil
}

// parseSCPRemote parses the form user@host:path, whose login ends with the "@".
func parseSCPRemote(login, rest string) (remote, error) {
	afterBracket := strings.IndexByte(rest, ']') + 1 // the colons of an IPv6 address do not end the host
	hostEnd, path, _ := strings.Cut(rest[afterBracket:], ":")
	if path == "" {
		return remote{}, newError(Invalid, "the address is not of the form user@host:path")
	}
	r := remote{transport: overSSH, port: overSSH.defaultPort(), login: strings.TrimSuffix(login, "@"), path: path}
	if err := r.setHost(rest[:afterBracket] + hostEnd); err != nil {
		return remote{}, err
	}
	r.url = login + r.bracketed() + ":" + path
	return r, nil
}

// setHost validates and sets the host name or IP address. curl and getaddrinfo(3) parse "127.1",
// "0x7f.1" and "2130706433" as IP addresses, which would bypass the pinned addresses. A host whose
// last label starts with a digit must therefore be an IP address in standard notation.
func (r *remote) setHost(host string) error {
	bare, bracketed := strings.CutPrefix(host, "[")
	if bracketed {
		bare = strings.TrimSuffix(bare, "]")
	}
	bare = strings.ToLower(strings.TrimSuffix(bare, "."))
	if a, err := netip.ParseAddr(bare); err == nil {
		if a.Is6() != bracketed || a.Zone() != "" {
			return newError(Invalid, "the address has a malformed IP address as its host")
		}
		r.host = a.String()
		return nil
	}
	lastLabel := bare[strings.LastIndexByte(bare, '.')+1:]
	mayBeAddress := bracketed || lastLabel == "" || isDigit(lastLabel[0])
	looksLikeOption := strings.HasPrefix(bare, "-")
	if mayBeAddress || looksLikeOption || strings.ContainsAny(bare, ":,/@%[]*!'\"") {
		return newError(Invalid, "the address has a host that is neither a DNS name nor an IP address in standard notation")
	}
	r.host = bare
	return nil
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// literal returns the host as an IP address, if it is one.
func (r remote) literal() (netip.Addr, bool) {
	a, err := netip.ParseAddr(r.host)
	return a, err == nil
}

func (r remote) bracketed() string {
	if strings.Contains(r.host, ":") {
		return "[" + r.host + "]"
	}
	return r.host
}
