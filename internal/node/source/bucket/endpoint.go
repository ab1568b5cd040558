package bucket

import (
	"cmp"
	"net/netip"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/internal/linux/netaddr"
)

// EndpointPolicy restricts the endpoint that a Secret may specify. The zero value requires https
// and denies special-purpose addresses.
type EndpointPolicy struct {
	// Insecure also allows http:// endpoints.
	Insecure bool
	// Allow lists hosts, as "host" or "host:port", that are exempt from Deny and from the built-in
	// address rules. Use lower case, and put an IPv6 address in brackets only if a port follows.
	Allow []string
	// Deny lists networks to deny in addition to loopback, link-local and metadata addresses, such
	// as those of the API server and the nodes.
	Deny []netip.Prefix
}

const maxEndpoint = 2048

// endpoint is a parsed and normalized endpoint URL.
type endpoint struct {
	scheme, host, port, path string // host in lower case, IPv6 without brackets
}

func (e endpoint) String() string {
	host := e.host
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	if e.port != "" {
		host += ":" + e.port
	}
	return e.scheme + "://" + host + e.path
}

// isAWS reports whether e is an AWS endpoint, for which the SDKs choose the addressing style
// themselves.
func (e endpoint) isAWS() bool {
	return slices.ContainsFunc([]string{"amazonaws.com", "amazonaws.com.cn", "api.aws"}, func(domain string) bool {
		return strings.HasSuffix(e.host, "."+domain)
	})
}

// leadsInto reports whether requests for a source could reach the store because e's host or path has the name of the
// store's bucket. The server then takes the source's bucket, or e's path, for a part of the key. The SDKs choose the
// addressing style by rules of their own, so both are considered.
func (e endpoint) leadsInto(store storeurl.URL, source string) bool {
	bucket, prefix, _ := strings.Cut(source, "/")
	storeServer, _ := parseEndpoint(store.Endpoint) // It may be empty.
	// The name of the store's own server selects no bucket, even if it starts with the bucket's.
	selectsBucket := e.host != storeServer.host && strings.HasPrefix(e.host+".", store.Bucket+".")
	if selectsBucket && store.Overlaps(path.Join(store.Bucket, e.path, source)) {
		return true
	}
	virtualHost := strings.ToLower(bucket) + "." + e.host + "."
	if strings.HasPrefix(virtualHost, store.Bucket+".") && store.Overlaps(path.Join(store.Bucket, e.path, prefix)) {
		return true
	}
	// A server behind a reverse proxy may take any segment for the bucket.
	segments := strings.Split(e.path, "/")
	for i := range segments {
		if store.Overlaps(path.Join(strings.Join(segments[i:], "/"), source)) {
			return true
		}
	}
	return false
}

// parseEndpoint parses and validates a URL. The result contains only validated components, so no
// other URL parser can find a different host in it. problem is "" on success; otherwise it
// completes a sentence that starts with "the endpoint", and never quotes the URL.
func parseEndpoint(text string) (e endpoint, problem string) {
	if len(text) > maxEndpoint {
		return e, "is longer than 2048 bytes: use a shorter URL"
	}
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Opaque != "":
		return e, "is not a URL: write it as https://s3.example.org"
	case u.Scheme != "https" && u.Scheme != "http":
		return e, "is not an https:// URL: write it as https://s3.example.org"
	case u.User != nil:
		return e, "contains credentials: remove them and use the Secret's keys instead"
	case u.RawQuery != "", u.ForceQuery, strings.Contains(text, "#"):
		return e, "has a query or a fragment: write the URL without it"
	}
	e = endpoint{scheme: u.Scheme, host: strings.TrimSuffix(strings.ToLower(u.Hostname()), "."), port: u.Port()}
	if strings.HasSuffix(u.Host, ":") {
		return e, "has a colon but no port: remove the colon"
	}
	if e.port != "" {
		if n, err := strconv.ParseUint(e.port, 10, 16); err != nil || n == 0 {
			return e, "has a port that is not a number from 1 to 65535"
		}
	}
	if !isCanonicalHost(e.host) {
		return e, "does not name a host: use a DNS name, an IPv4 address, or an IPv6 address in brackets"
	}
	escapedPath := strings.Trim(u.EscapedPath(), "/")
	if escapedPath == "" {
		return e, ""
	}
	for segment := range strings.SplitSeq(escapedPath, "/") {
		isSpecial := segment == "" || segment == "." || segment == ".."
		if isSpecial || !isAlnumOr(segment, "-._~") {
			return e, "has an invalid path: use letters, digits, '.', '_', '~' and '-'"
		}
		e.path += "/" + segment
	}
	return e, ""
}

// isAlnumOr reports whether text consists only of ASCII letters, digits and the characters in others.
func isAlnumOr(text, others string) bool {
	const alnum = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
	allowed := alnum + others
	return !strings.ContainsFunc(text, func(r rune) bool { return !strings.ContainsRune(allowed, r) })
}

// isDNSLabel reports whether label can be a part of a host name. It allows underscores, as resolvers do.
func isDNSLabel(label string) bool {
	if label == "" || len(label) > 63 {
		return false
	}
	if strings.HasPrefix(label, "-") || strings.HasSuffix(label, "-") {
		return false
	}
	return isAlnumOr(label, "-_")
}

// isCanonicalHost reports whether host is a DNS name or an IP address in standard notation. It
// rejects hosts that end in a number, such as "127.1" or "0x7f000001", which some parsers treat as
// an address and others as a name.
func isCanonicalHost(host string) bool {
	if a, err := netip.ParseAddr(host); err == nil {
		return a.Zone() == ""
	}
	if host == "" || len(host) > 253 {
		return false
	}
	labels := strings.Split(host, ".")
	for _, label := range labels {
		if !isDNSLabel(label) {
			return false
		}
	}
	last := labels[len(labels)-1]
	isNumber := strings.Trim(last, "0123456789") == "" || strings.HasPrefix(last, "0x")
	return !isNumber
}

// check returns why the policy denies e, or "" if it is allowed.
func (r EndpointPolicy) check(e endpoint) (problem string) {
	if e.scheme != "https" && !r.Insecure {
		return "is not https, and this node allows nothing else: write an https:// URL, or set kinds.bucket.insecure=true"
	}
	port := cmp.Or(e.port, map[string]string{"https": "443", "http": "80"}[e.scheme])
	for _, allowed := range r.Allow {
		if allowed == e.host || allowed == e.host+":"+port || allowed == "["+e.host+"]:"+port {
			return ""
		}
	}
	const problemAddress = "names an address or host that is not allowed for buckets on this node (loopback, link-local, metadata, the API server, or one the administrator denies): use another endpoint, or have the administrator allow this one in kinds.bucket.allow"
	if a, err := netip.ParseAddr(e.host); err == nil {
		if netaddr.Classify(a) != netaddr.Ordinary || netaddr.Within(r.Deny, a) {
			return problemAddress
		}
		return ""
	}
	if isReservedHost(e.host) {
		return problemAddress
	}
	return ""
}

// isReservedHost reports whether host is a well-known name of localhost, a metadata service or the
// API server.
func isReservedHost(host string) bool {
	if slices.Contains([]string{
		"localhost", "localhost.localdomain", "ip6-localhost", "ip6-loopback",
		"metadata", "metadata.google.internal", "metadata.goog", "instance-data", "instance-data.ec2.internal",
		"kubernetes", "kubernetes.default", "kubernetes.default.svc",
	}, host) {
		return true
	}
	return strings.HasSuffix(host, ".localhost") || strings.HasPrefix(host, "kubernetes.default.svc.")
}
