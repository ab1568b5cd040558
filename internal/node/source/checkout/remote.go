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

// remote is a parsed repository URL.
type remote struct {
	transport transport
	url       string // normalized; this is what git receives
	host      string // lower case, without brackets or a trailing dot
	port      uint16
}

var fullSHA = regexp.MustCompile(`\A[0-9a-f]{40}\z`)

// parseRemote parses a URL that package grant has validated. It repeats the checks that address
// pinning depends on: if git parsed a different host from the URL, it would connect to an unchecked
// address.
func parseRemote(text string) (remote, error) {
	r := remote{transport: overSSH, port: 22}
	var prefix, rest string
	switch {
	case strings.ContainsAny(text, "?#\\ \t\r\n\x00"):
		return remote{}, newError(Invalid, "the address contains a character that is not allowed in a repository URL")
	case strings.HasPrefix(text, "https://"):
		prefix, rest = "https://", text[len("https://"):]
		r.transport, r.port = overHTTPS, 443
	case strings.HasPrefix(text, "ssh://git@"):
		prefix, rest = "ssh://git@", text[len("ssh://git@"):]
	case strings.HasPrefix(text, "git@") && !strings.Contains(text, "://"):
		return scpRemote(r, text[len("git@"):])
	default:
		return remote{}, newError(Invalid, "the address is not https://, ssh://git@ or git@host:path")
	}
	authority, path, found := strings.Cut(rest, "/")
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
	if r.port != map[transport]uint16{overHTTPS: 443, overSSH: 22}[r.transport] {
		r.url += ":" + strconv.Itoa(int(r.port))
	}
	r.url += "/" + path
	return r, nil
}

func scpRemote(r remote, rest string) (remote, error) {
	from := strings.IndexByte(rest, ']') + 1
	i := strings.IndexByte(rest[from:], ':')
	if i < 0 || rest[from+i+1:] == "" {
		return remote{}, newError(Invalid, "the address is not of the form git@host:path")
	}
	if err := r.setHost(rest[:from+i]); err != nil {
		return remote{}, err
	}
	r.url = "git@" + r.bracketed() + ":" + rest[from+i+1:]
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
	label := bare[strings.LastIndexByte(bare, '.')+1:]
	number := label == "" || label[0] >= '0' && label[0] <= '9'
	if bracketed || number || strings.HasPrefix(bare, "-") || strings.ContainsAny(bare, ":,/@%[]*!'\"") {
		return newError(Invalid, "the address has a host that is neither a DNS name nor an IP address in standard notation")
	}
	r.host = bare
	return nil
}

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
