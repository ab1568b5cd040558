package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"syscall"
	"time"
	"unicode"

	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// safeError is an error message that is safe to log: it contains no file name and no secret.
type safeError string

const (
	errNotS3    = safeError("the response is not from an S3 server")
	errReplaced = safeError("another client has replaced or removed the object")
	errTimeout  = safeError("the server is not responding")
)

func (s safeError) Error() string { return string(s) }

// CanceledError stops the SDK from retrying after errTimeout: the caller has already waited for a
// full timeout.
func (s safeError) CanceledError() bool { return s == errTimeout }

// status converts an error to a FUSE status, and logs it unless it is a bare errno. f.mu must be
// held.
func (f *filesystem) status(operation string, err error) fuse.Status {
	errno, ok := err.(syscall.Errno) //nolint:errorlint // a bare errno is ours; those from libraries are wrapped
	if err == nil || ok {
		return fuse.Status(errno)
	}
	f.logError(operation, err)
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fuse.Status(syscall.ENOSPC)
	case errors.Is(err, errReplaced):
		return fuse.Status(syscall.ESTALE)
	case codeOf(err) == "AccessDenied":
		return fuse.EACCES
	}
	return fuse.EIO
}

// logInterval rate-limits logging, so that a tenant cannot flood the log.
const logInterval = 10 * time.Second

// logError logs the cause that an errno cannot convey. It omits file names, which are tenant data.
// f.mu must be held.
func (f *filesystem) logError(operation string, err error) {
	if time.Since(f.lastLog) > logInterval {
		f.lastLog = time.Now()
		fmt.Fprintf(os.Stderr, "%s failed: %s\n", operation, sanitize(redact(err), 200))
	}
}

var codePattern = regexp.MustCompile(`^[A-Za-z0-9.]{1,64}$`)

// codeOf returns the S3 error code of err, or "" if it has no well-formed one.
func codeOf(err error) string {
	if api, ok := errors.AsType[smithy.APIError](err); ok && codePattern.MatchString(api.ErrorCode()) {
		return api.ErrorCode()
	}
	return ""
}

// redact describes an error using only fixed phrases and codes. Messages from libraries and servers
// may contain an object key.
func redact(err error) string {
	var (
		ours     safeError
		response *smithyhttp.ResponseError
		errno    syscall.Errno
		lookup   *net.DNSError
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
	}
	return "unclassified error"
}

// sanitize reduces untrusted text to one printable line, truncated after limit bytes. The output is
// shown on terminals and parsed by line.
func sanitize(text string, limit int) string {
	text = strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return unicode.ReplacementChar
	}, strings.Join(strings.Fields(text), " "))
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

// startupError converts the error of the first request to an exit status and a message with a
// remedy. It treats the server's text as untrusted: the endpoint may not be S3 at all.
func (o options) startupError(err error) error {
	endpoint := "AWS in " + o.region
	if o.endpointURL != "" {
		endpoint = o.endpointURL
	}
	var (
		status int // 0 if there was no response
		detail string
	)
	if ours, ok := errors.AsType[exitError](err); ok {
		return ours
	}
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && response.Response != nil {
		status = response.HTTPStatusCode()
		detail = fmt.Sprintf("status %d", status)
	}
	code := codeOf(err)
	if api, _ := errors.AsType[smithy.APIError](err); code != "" {
		detail = code + ", " + sanitize(api.ErrorMessage(), 200)
	}
	switch other := regionOf(err); {
	case other != "" && other != o.region:
		return exitErrorf(exitBadBucket, "the bucket %s is in region %s, not in %s: set region to %s", o.bucket, other, o.region, other)
	case code == "NoSuchBucket", code == "InvalidBucketName":
		return exitErrorf(exitBadBucket, "%s has no bucket %s: correct the source of the grant, or region and endpoint-url of its Secret", endpoint, o.bucket)
	case status/100 == 3:
		return exitErrorf(exitBadBucket, "the bucket %s is not in region %s: %s responded with a redirect: set region and endpoint-url to the bucket's location", o.bucket, o.region, endpoint)
	case status == http.StatusForbidden, status == http.StatusUnauthorized, code == "InvalidToken", code == "ExpiredToken":
		return exitErrorf(exitCredentialRefused, "%s refused the credential for the bucket %s (%s): put a credential that may list the bucket into the Secret", endpoint, o.bucket, detail)
	case status != 0:
		return exitErrorf(exitFailed, "%s responded with %s: check that it is an S3 server", endpoint, detail)
	}
	remedy := "correct endpoint-url in the Secret, or let the node reach it"
	if isProxyError(err) {
		remedy = "check the proxy that this node is configured to use for buckets"
	} else if isCertificateError(err) {
		remedy = "add its CA to those that this node trusts for buckets"
	}
	return exitErrorf(exitFailed, "%s cannot be reached: %s: %s", endpoint, redact(err), remedy)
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
