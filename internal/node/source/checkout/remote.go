package checkout

import (
	"cmp"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"github.com/datalayer/node-mounts/grant"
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

// parseRemote parses a repository's URL, and normalizes it so that git can only connect to the host that is checked.
func parseRemote(text string) (remote, error) {
	parsed, err := grant.ParseRepository(text)
	if err != nil {
		return remote{}, newError(Invalid, err.Error())
	}
	r := remote{transport: overHTTPS, login: parsed.User, path: parsed.Path}
	if err := r.setHost(parsed.Host); err != nil {
		return remote{}, err
	}
	server := r.bracketed()
	if parsed.User != "" {
		r.transport, server = overSSH, parsed.User+"@"+server
	}
	r.port = cmp.Or(parsed.Port, r.transport.defaultPort())
	if r.port != r.transport.defaultPort() {
		server += ":" + strconv.Itoa(int(r.port))
	}
	r.url = parsed.Scheme + "://" + server + r.path
	if parsed.Scheme == "" {
		r.url = server + ":" + r.path
	}
	return r, nil
}

// setHost sets the host name or IP address. curl and getaddrinfo(3) parse "127.1", "0x7f.1" and "2130706433" as IP
// addresses, which would bypass the pinned addresses. A host whose last label starts with a digit must therefore be an
// IP address in standard notation.
func (r *remote) setHost(host string) error {
	r.host = strings.ToLower(strings.TrimSuffix(strings.Trim(host, "[]"), "."))
	if a, isLiteral := r.literal(); isLiteral {
		r.host = a.String()
		return nil
	}
	if lastLabel := r.host[strings.LastIndexByte(r.host, '.')+1:]; isDigit(lastLabel[0]) {
		return newError(Invalid, "the address has a host that is neither a DNS name nor an IP address in standard notation")
	}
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
