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

// A sentence is an error of this program's own. It names no file, and holds no secret.
type sentence string

const (
	errNotS3    = sentence("the answer is not one of S3")
	errReplaced = sentence("somebody else has replaced or removed the object")
	// errLate is an answer that did not come.
	errLate = sentence("the server does not answer")
)

func (s sentence) Error() string { return string(s) }

// CanceledError tells the SDK what it is not to try again: whoever waits has waited long
// enough.
func (s sentence) CanceledError() bool { return s == errLate }

// status is what a system call returns for an error.
func (f *filesystem) status(operation string, err error) fuse.Status {
	number, ok := err.(syscall.Errno) //nolint:errorlint // what this program decided itself; a library wraps it
	if err == nil || ok {
		return fuse.Status(number)
	}
	f.say(operation, err)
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

// sayEvery is how often something is said on stderr at most, whatever a tenant does.
const sayEvery = 10 * time.Second

// say says on stderr what a call cannot. It writes no name of a file: they are the tenant's.
func (f *filesystem) say(operation string, err error) {
	if time.Since(f.said) > sayEvery {
		f.said = time.Now()
		fmt.Fprintf(os.Stderr, "%s failed: %s\n", operation, plain(nameless(err), 200))
	}
}

var isCode = regexp.MustCompile(`^[A-Za-z0-9.]{1,64}$`)

// codeOf is what S3 calls an error, "" where it is none of S3's.
func codeOf(err error) string {
	if api, ok := errors.AsType[smithy.APIError](err); ok && isCode.MatchString(api.ErrorCode()) {
		return api.ErrorCode()
	}
	return ""
}

// nameless says an error in words of the kinds that are known here. All other text,
// of libraries and of servers, may have a key in it.
func nameless(err error) string {
	var (
		ours     sentence
		response *smithyhttp.ResponseError
		number   syscall.Errno
		lookup   *net.DNSError
	)
	server := "the server"
	if isProxy(err) {
		server = "the proxy"
	}
	switch {
	case errors.As(err, &ours):
		return string(ours)
	case codeOf(err) != "":
		return "the server answered " + codeOf(err)
	case errors.As(err, &response) && response.HTTPStatusCode() != 0:
		return fmt.Sprintf("the server answered with status %d", response.HTTPStatusCode())
	case isCertificate(err):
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

// plain is text of others on one line, of so many bytes at most: it is shown on terminals
// and read by line.
func plain(text string, most int) string {
	text = cmdline.Plain(strings.Join(strings.Fields(text), " "))
	if len(text) > most {
		text = strings.ToValidUTF8(text[:most], "") + "…"
	}
	return text
}

var (
	expecting = regexp.MustCompile(`expecting ['"]([a-z0-9-]+)['"]`)
	isRegion  = regexp.MustCompile(`^[a-z0-9-]{1,64}$`)
)

// regionOf returns the bucket's region if the server's error names a valid one, else "".
func regionOf(err error) (region string) {
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && response.Response != nil {
		region = response.Response.Header.Get("X-Amz-Bucket-Region")
	}
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		if m := expecting.FindStringSubmatch(api.ErrorMessage()); m != nil {
			region = m[1]
		}
	}
	if !isRegion.MatchString(region) {
		return ""
	}
	return region
}

// explain turns the server's answer into a status and a sentence. It takes a server's words
// for what they are: anybody's, who may be no S3 at all.
func (o options) explain(err error) error {
	where := "AWS in " + o.region
	if o.endpointURL != "" {
		where = o.endpointURL
	}
	var (
		status int // 0: it said nothing
		said   string
	)
	if ours, ok := errors.AsType[exitError](err); ok {
		return ours
	}
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && response.Response != nil {
		status = response.HTTPStatusCode()
		said = fmt.Sprintf("status %d", status)
	}
	code := codeOf(err)
	if api, _ := errors.AsType[smithy.APIError](err); code != "" {
		said = code + ", " + plain(api.ErrorMessage(), 200)
	}
	switch other := regionOf(err); {
	case other != "" && other != o.region:
		return exit(exitBucketWrong, "the bucket %s is in region %s, not in %s: set region to %s", o.bucket, other, o.region, other)
	case code == "NoSuchBucket", code == "InvalidBucketName":
		return exit(exitBucketWrong, "%s has no bucket %s: correct the source of the grant, or region and endpoint-url of its Secret", where, o.bucket)
	case status/100 == 3:
		return exit(exitBucketWrong, "the bucket %s is not in region %s, says %s, which sends requests elsewhere: set region and endpoint-url to where the bucket is", o.bucket, o.region, where)
	case status == http.StatusForbidden, status == http.StatusUnauthorized, code == "InvalidToken", code == "ExpiredToken":
		return exit(exitCredentialRefused, "%s refuses the credential for the bucket %s (%s): write one into its Secret that may list it", where, o.bucket, said)
	case status != 0:
		return exit(exitFailed, "%s answered %s: see what it is, and that it serves S3", where, said)
	}
	remedy := "correct endpoint-url in the Secret, or let the node reach it"
	if isProxy(err) {
		remedy = "see the proxy that this node is told to use for buckets"
	} else if isCertificate(err) {
		remedy = "have its authority among those that this node trusts for buckets"
	}
	return exit(exitFailed, "%s cannot be asked: %s: %s", where, nameless(err), remedy)
}

// isProxy says whether it is the proxy that could not be reached, or that refuses.
func isProxy(err error) bool {
	network, ok := errors.AsType[*net.OpError](err)
	return ok && network.Op == "proxyconnect"
}

func isCertificate(err error) bool {
	_, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok
}
