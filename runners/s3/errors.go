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

	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// A safeError is an error of this program's own. It names no file, and holds no secret.
type safeError string

const (
	errNotS3    = safeError("the answer is not one of S3")
	errReplaced = safeError("somebody else has replaced or removed the object")
	// errTimeout is an answer that did not come.
	errTimeout = safeError("the server does not answer")
)

func (s safeError) Error() string { return string(s) }

// CanceledError tells the SDK what it is not to try again: whoever waits has waited long
// enough.
func (s safeError) CanceledError() bool { return s == errTimeout }

// status is what a system call returns for an error.
func (f *filesystem) status(operation string, err error) fuse.Status {
	number, ok := err.(syscall.Errno) //nolint:errorlint // what this program decided itself; a library wraps it
	if err == nil || ok {
		return fuse.Status(number)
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

// logInterval is how often something is said on stderr at most, whatever a tenant does.
const logInterval = 10 * time.Second

// logError says on stderr what a call cannot. It writes no name of a file: they are the tenant's.
func (f *filesystem) logError(operation string, err error) {
	if time.Since(f.lastLog) > logInterval {
		f.lastLog = time.Now()
		fmt.Fprintf(os.Stderr, "%s failed: %s\n", operation, sanitize(redact(err), 200))
	}
}

var codePattern = regexp.MustCompile(`^[A-Za-z0-9.]{1,64}$`)

// codeOf is what S3 calls an error, "" where it is none of S3's.
func codeOf(err error) string {
	if api, ok := errors.AsType[smithy.APIError](err); ok && codePattern.MatchString(api.ErrorCode()) {
		return api.ErrorCode()
	}
	return ""
}

// redact says an error in words of the kinds that are known here. All other text,
// of libraries and of servers, may have a key in it.
func redact(err error) string {
	var (
		ours     safeError
		response *smithyhttp.ResponseError
		number   syscall.Errno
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
		return "the server answered " + codeOf(err)
	case errors.As(err, &response) && response.HTTPStatusCode() != 0:
		return fmt.Sprintf("the server answered with status %d", response.HTTPStatusCode())
	case isCertificateError(err):
		return server + "'s certificate is not trusted"
	case errors.As(err, &lookup):
		return server + "'s name cannot be looked up"
	case errors.As(err, &number):
		return number.Error()
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "the server ended the connection"
	}
	return "an error of another kind"
}

// sanitize is text of others on one line, of so many bytes at most: it is shown on terminals
// and read by line.
func sanitize(text string, limit int) string {
	text = cmdline.Sanitize(strings.Join(strings.Fields(text), " "))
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

// startupError turns the server's answer into a status and a sentence. It takes a server's words
// for what they are: anybody's, who may be no S3 at all.
func (o options) startupError(err error) error {
	where := "AWS in " + o.region
	if o.endpointURL != "" {
		where = o.endpointURL
	}
	var (
		status int // 0: it said nothing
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
		return exitErrorf(exitBadBucket, "%s has no bucket %s: correct the source of the grant, or region and endpoint-url of its Secret", where, o.bucket)
	case status/100 == 3:
		return exitErrorf(exitBadBucket, "the bucket %s is not in region %s, says %s, which sends requests elsewhere: set region and endpoint-url to where the bucket is", o.bucket, o.region, where)
	case status == http.StatusForbidden, status == http.StatusUnauthorized, code == "InvalidToken", code == "ExpiredToken":
		return exitErrorf(exitCredentialRefused, "%s refuses the credential for the bucket %s (%s): write one into its Secret that may list it", where, o.bucket, detail)
	case status != 0:
		return exitErrorf(exitFailed, "%s answered %s: see what it is, and that it serves S3", where, detail)
	}
	remedy := "correct endpoint-url in the Secret, or let the node reach it"
	if isProxyError(err) {
		remedy = "see the proxy that this node is told to use for buckets"
	} else if isCertificateError(err) {
		remedy = "have its authority among those that this node trusts for buckets"
	}
	return exitErrorf(exitFailed, "%s cannot be asked: %s: %s", where, redact(err), remedy)
}

// isProxyError says whether it is the proxy that could not be reached, or that refuses.
func isProxyError(err error) bool {
	network, ok := errors.AsType[*net.OpError](err)
	return ok && network.Op == "proxyconnect"
}

func isCertificateError(err error) bool {
	_, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok
}
