package objectstore

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"syscall"
	"unicode"

	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// SafeError is an error message that is safe to log: it contains no file name and no secret.
type SafeError string

const (
	// ErrReplaced means that the expected version of an object is not the current one.
	ErrReplaced = SafeError("another client has replaced or removed the object")
	// ErrUploadLost means that the server has deleted the parts of an [Upload].
	ErrUploadLost = SafeError("the multipart upload was aborted on the server")
	// ErrBadBucket means that the bucket or the prefix cannot be served.
	ErrBadBucket = SafeError("the bucket or prefix is invalid")
	// ErrCredentialRefused means that there is no credential that the server accepts.
	ErrCredentialRefused = SafeError("the credential is refused")

	errNotS3   = SafeError("the response is not from an S3 server")
	errTimeout = SafeError("the server is not responding")
	errStalled = SafeError("a request has stalled, although the server responds to others")
	// errUnconfirmedAbsence is a 404 to a HEAD request that has no request ID. Garage responds like that, and so
	// does a proxy without a backend.
	errUnconfirmedAbsence = SafeError("the status 404 may not be from an S3 server")
)

func (s SafeError) Error() string { return string(s) }

// CanceledError stops the SDK from retrying after errTimeout, because the caller has already waited for a
// full timeout, and after errUnconfirmedAbsence, which the same request cannot resolve.
func (s SafeError) CanceledError() bool { return s == errTimeout || s == errUnconfirmedAbsence }

// IsStalled reports whether a request timed out while the server responded to others.
func IsStalled(err error) bool { return errors.Is(err, errStalled) }

// configError is a message that names a remedy. For errors.Is it also equals its category, which decides the
// daemon's exit status and may be nil.
type configError struct {
	SafeError
	category error
}

func (e configError) Unwrap() error        { return e.SafeError }
func (e configError) Is(target error) bool { return target == e.category }

func configErrorf(category error, format string, args ...any) error {
	return configError{SafeError(fmt.Sprintf(format, args...)), category}
}

// IsAccessDenied reports whether the server's policy forbids a request.
func IsAccessDenied(err error) bool { return codeOf(err) == "AccessDenied" }

// isRefused reports whether the server did not execute a request, and would not if it were repeated.
func isRefused(err error) bool { return codeOf(err) != "" && !isThrottled(err) }

var codePattern = regexp.MustCompile(`^[A-Za-z0-9.]{1,64}$`)

// codeOf returns the S3 error code of err, or "" if it has no well-formed one.
func codeOf(err error) string {
	if api, ok := errors.AsType[smithy.APIError](err); ok && codePattern.MatchString(api.ErrorCode()) {
		return api.ErrorCode()
	}
	return ""
}

// Redact describes an error using only fixed phrases and codes. Messages from libraries and servers
// may contain an object key.
func Redact(err error) string {
	var (
		ours     SafeError
		response *smithyhttp.ResponseError
		errno    syscall.Errno
		lookup   *net.DNSError
		unsent   *smithyhttp.RequestSendError
	)
	server := "the server"
	if isProxyError(err) {
		server = "the proxy"
	}
	switch {
	case errors.As(err, &ours):
		return string(ours)
	case codeOf(err) != "":
		return "the server responded with " + codeOf(err)
	case errors.As(err, &response) && response.HTTPStatusCode() != 0:
		return fmt.Sprintf("the server responded with status %d", response.HTTPStatusCode())
	case isCertificateError(err):
		return server + "'s certificate is not trusted"
	case errors.As(err, &lookup):
		return server + "'s name cannot be resolved"
	case errors.As(err, &errno):
		return errno.Error()
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "the server closed the connection"
	case errors.As(err, &unsent): // net/http has errors without a type, as for a connection that closes while it is reused
		return "the connection to " + server + " failed"
	}
	return "unclassified error"
}

// Sanitize reduces untrusted text to one printable line, truncated after limit bytes. The output is
// shown on terminals and parsed by line.
func Sanitize(text string, limit int) string {
	oneLine := strings.Join(strings.Fields(text), " ")
	text = strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return unicode.ReplacementChar
	}, oneLine)
	if len(text) > limit {
		text = strings.ToValidUTF8(text[:limit], "") + "…"
	}
	return text
}

var (
	expectedRegionPattern = regexp.MustCompile(`expecting ['"]([a-z0-9-]+)['"]`)
	regionPattern         = regexp.MustCompile(`^[a-z0-9-]{1,64}$`)
)

// regionOf returns the bucket's region if the server's error names a valid one, else "".
func regionOf(err error) (region string) {
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && response.Response != nil {
		region = response.Response.Header.Get("X-Amz-Bucket-Region")
	}
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		if m := expectedRegionPattern.FindStringSubmatch(api.ErrorMessage()); m != nil {
			region = m[1]
		}
	}
	if !regionPattern.MatchString(region) {
		return ""
	}
	return region
}

// startupError converts the error of the first request to a message with a remedy.
// It treats the server's text as untrusted: the endpoint may not be S3 at all.
func (c Config) startupError(err error) error {
	endpoint := cmp.Or(c.EndpointURL, "AWS in "+c.Region)
	var (
		status int // 0 if there was no response
		detail string
	)
	if ours, ok := errors.AsType[configError](err); ok {
		return ours
	}
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && response.Response != nil {
		status = response.HTTPStatusCode()
		detail = fmt.Sprintf("status %d", status)
	}
	code := codeOf(err)
	if code != "" {
		api, _ := errors.AsType[smithy.APIError](err) // codeOf has found one
		detail = code + ", " + Sanitize(api.ErrorMessage(), 200)
	}
	region := regionOf(err)
	switch {
	case region != "" && region != c.Region:
		return configErrorf(ErrBadBucket, "the bucket %s is in region %s, not in %s: set region to %s", c.Bucket, region, c.Region, region)
	case code == "NoSuchBucket", code == "InvalidBucketName":
		return configErrorf(ErrBadBucket, "%s has no bucket %s: correct the source of the grant, or region and endpoint-url of its Secret", endpoint, c.Bucket)
	case status/100 == 3:
		return configErrorf(ErrBadBucket, "the bucket %s is not in region %s: %s responded with a redirect: set region and endpoint-url to the bucket's location", c.Bucket, c.Region, endpoint)
	case status == http.StatusForbidden && c.Credentials == nil:
		return configErrorf(ErrCredentialRefused, "%s does not let anonymous users list the bucket %s (%s): name a Secret with a credential in the grant", endpoint, c.Bucket, detail)
	case status == http.StatusForbidden, status == http.StatusUnauthorized, code == "InvalidToken", code == "ExpiredToken":
		return configErrorf(ErrCredentialRefused, "%s refused the credential for the bucket %s (%s): put a credential that may list the bucket into the Secret", endpoint, c.Bucket, detail)
	case status != 0:
		return configErrorf(nil, "%s responded with %s: check that it is an S3 server", endpoint, detail)
	}
	remedy := "correct endpoint-url in the Secret, or let the node reach it"
	if isProxyError(err) {
		remedy = "check the proxy that this node is configured to use for buckets"
	} else if isCertificateError(err) {
		remedy = "add its CA to those that this node trusts for buckets"
	}
	return configErrorf(nil, "%s cannot be reached: %s: %s", endpoint, Redact(err), remedy)
}

// isProxyError reports whether the proxy was unreachable or refused the connection.
func isProxyError(err error) bool {
	network, ok := errors.AsType[*net.OpError](err)
	return ok && network.Op == "proxyconnect"
}

func isCertificateError(err error) bool {
	_, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok
}
