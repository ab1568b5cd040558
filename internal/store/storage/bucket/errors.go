package bucket

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/datalayer/node-mounts/grant"
)

// errQuota is not storage.ErrFull, whose callers cancel their commits by deleting partial files.
var errQuota error = &grant.Refusal{
	Code: grant.CodeNoSpace, Message: "the store's bucket is full: purge snapshots or retained data, or raise its quota",
}

// kind is what a failed request means for its caller.
type kind int

const (
	permanent   kind = iota
	transient        // the request may succeed if it is repeated
	denied           // the credentials are wrong, or lack a right
	unsupported      // the server does not implement the request
	missingKey       // the bucket exists, but the key does not
	notFound         // a 404 that does not say what is missing
	taken            // the key exists
	pastEnd          // the range starts at or after the end of the object
)

// failure is an error in our own words. It never wraps the SDK's, whose text can hold a signed URL or the ID of a key,
// and which can match fs.ErrNotExist or io.EOF for reasons of its own.
type failure struct {
	kind    kind
	message string
	cause   cause
}

func (f *failure) Error() string { return f.message }

// cause marks a failure whose message lacks its remedy, because that depends on the program. [Bucket.do] adds it.
type cause int

const (
	badCredentials cause = iota + 1
	noCredentials
	badCertificate
)

// Remedies say what to do about the failures that each program has its own settings for.
type Remedies struct {
	BadCredentials, NoCredentials, BadCertificate string
}

// chartRemedies are those for the store proxy.
func chartRemedies() Remedies {
	return Remedies{
		BadCredentials: "check that the credentials of store.secretName or of the workload identity are valid, and have the rights for the bucket",
		NoCredentials:  "set store.secretName, or check the workload identity",
		BadCertificate: "put its CA into store.caConfigMap",
	}
}

// addTo returns err with its remedy, if it lacks one.
func (r Remedies) addTo(err error) error {
	f, ok := errors.AsType[*failure](err)
	if !ok || f.cause == 0 {
		return err
	}
	remedies := map[cause]string{badCredentials: r.BadCredentials, noCredentials: r.NoCredentials, badCertificate: r.BadCertificate}
	return &failure{kind: f.kind, message: f.message + ": " + remedies[f.cause]}
}

func permanentf(format string, args ...any) error {
	return &failure{kind: permanent, message: fmt.Sprintf(format, args...)}
}

func transientf(format string, args ...any) error {
	return &failure{kind: transient, message: fmt.Sprintf(format, args...)}
}

// asPermanent returns an explained error as one that is not retried.
func asPermanent(err error) error {
	if f, ok := errors.AsType[*failure](err); ok {
		return &failure{kind: permanent, message: f.message, cause: f.cause}
	}
	return err
}

func kindOf(err error) kind {
	if f, ok := errors.AsType[*failure](err); ok {
		return f.kind
	}
	return permanent
}

// isAbsent reports whether a request has found nothing, be it for lack of the key or of the bucket.
func isAbsent(err error) bool { return kindOf(err) == missingKey || kindOf(err) == notFound }

// response is the server's response, as an SDK's error reports it. The zero value means that there was none.
type response struct {
	status int
	code   string
}

// errorCode matches words in camel case, which no key, token or account ID is. S3 prefixes those of KMS.
var errorCode = regexp.MustCompile(`^(KMS\.)?[A-Za-z]{0,4}[a-z]{2,20}([A-Z]{1,4}[a-z]{1,20}){0,8}$`)

func (r response) String() string {
	if errorCode.MatchString(r.code) {
		return fmt.Sprintf("HTTP %d %s", r.status, r.code)
	}
	return fmt.Sprintf("HTTP %d", r.status)
}

func (r response) hasCode(codes ...string) bool { return slices.Contains(codes, r.code) }

func (r response) hasStatus(statuses ...int) bool { return slices.Contains(statuses, r.status) }

func responseOf(err error) response {
	for _, r := range []response{s3Response(err), gcsResponse(err), azureResponse(err)} {
		if r.status != 0 {
			return r
		}
	}
	return response{}
}

// explain turns an SDK's error into a *failure or errQuota.
func explain(err error) error {
	if f, ok := errors.AsType[*failure](err); ok {
		return f
	}
	r := responseOf(err)
	if r.status < http.StatusMultipleChoices {
		return explainConnection(err)
	}
	if r.hasStatus(http.StatusInsufficientStorage) || r.hasCode("XMinioAdminBucketQuotaExceeded", "QuotaExceeded") {
		return errQuota
	}
	kind, text := r.meaning()
	if kind == denied {
		return &failure{kind: denied, cause: badCredentials, message: fmt.Sprintf("the store's bucket responded with %s", r)}
	}
	return &failure{kind: kind, message: fmt.Sprintf("the store's bucket responded with %s: %s", r, text)}
}

// meaning classifies a response, and returns what to do about it. The three clouds' codes do not collide.
func (r response) meaning() (kind, string) {
	const checkBucket = "create the bucket, or correct its name or endpoint in store.url"
	switch {
	case r.hasCode("NoSuchBucket", "ContainerNotFound"):
		return permanent, checkBucket
	// Azure's hierarchical namespace has real directories. Such a key is no file either.
	case r.hasCode("NoSuchKey", "BlobNotFound", gcsNoSuchObject, "DirectoryIsNotEmpty"):
		return missingKey, "the object does not exist"
	case r.hasStatus(http.StatusRequestEntityTooLarge) || r.hasCode("EntityTooLarge"):
		return permanent, "let its server, and any proxy before it, accept requests of 1 GiB"
	case r.hasStatus(http.StatusNotFound):
		return notFound, checkBucket
	case r.hasStatus(http.StatusPreconditionFailed) || r.hasCode("BlobAlreadyExists"):
		return taken, "the object exists"
	case r.hasStatus(http.StatusRequestedRangeNotSatisfiable):
		return pastEnd, "the object is shorter"
	// S3 passes on the errors of KMS with the status 400.
	case r.hasCode("KMS.ThrottlingException", "ThrottlingException", "KMS.KMSInternalException", "KMS.DependencyTimeoutException"):
		return transient, "KMS is overloaded, so enable S3 Bucket Keys, or raise the request quota of KMS"
	case strings.HasPrefix(r.code, "KMS."):
		return permanent, "check that the bucket's KMS key exists and is enabled, and that the credentials may use it"
	case r.hasCode("RequestTimeTooSkewed"):
		return permanent, "correct the clock of the node or of the server"
	case r.hasCode("InvalidObjectState", "BlobArchived"):
		return permanent, "restore the object from its archive, and remove the lifecycle rule that has moved it there"
	case r.status < http.StatusBadRequest || r.hasCode("AuthorizationHeaderMalformed", "IllegalLocationConstraintException"):
		return permanent, "correct the region or the endpoint in store.url"
	case r.hasStatus(http.StatusUnauthorized, http.StatusForbidden) || r.hasCode("ExpiredToken", "InvalidToken", "InvalidTokenId"):
		return denied, "" // see Remedies
	case r.hasStatus(http.StatusNotImplemented):
		return unsupported, "use a server that implements this request"
	case r.status >= http.StatusInternalServerError || r.hasStatus(http.StatusRequestTimeout, http.StatusTooManyRequests):
		return transient, "its server is unavailable or overloaded"
	case r.hasCode("ConditionalRequestConflict", "OperationAborted"):
		return transient, "another request for the object was in progress"
	case r.hasCode("RequestTimeout", "IncompleteBody", "BadDigest", "XAmzContentSHA256Mismatch", "Md5Mismatch"):
		return transient, "the upload arrived incomplete or damaged, so check the network"
	}
	return permanent, "check store.url and the settings of the bucket"
}

// explainConnection returns a descriptive error for a request that got no complete response.
func explainConnection(err error) error {
	const remedy = "check its server, the endpoint in store.url, and the network policies"
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return &failure{cause: badCertificate, message: "the certificate of the store's bucket is not trusted, has expired or is for another name"}
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok || errors.Is(err, http.ErrSchemeMismatch) {
		return permanentf("the server of the store's bucket does not speak TLS: correct the endpoint in store.url")
	}
	if _, ok := errors.AsType[*net.DNSError](err); ok {
		return transientf("the host of the store's bucket is not in DNS: check store.url; servers other than Amazon's often need use_path_style=true")
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return transientf("the store's bucket cannot be reached (%v): %s", errno, remedy)
	}
	return transientf("the store's bucket sent no complete response: %s", remedy)
}

// explainIdentity returns a descriptive error for a failed request for a token. Its response says nothing about the
// bucket or a key.
func explainIdentity(r response) error {
	if kind, _ := r.meaning(); kind == transient {
		return transientf("the identity provider of the store's bucket responded with %s: it is unavailable or overloaded", r)
	}
	message := "there are no credentials for the store's bucket"
	if r.status != 0 {
		message += fmt.Sprintf(" (the identity provider responded with %s)", r)
	}
	return &failure{cause: noCredentials, message: message}
}

// incompleteSecret takes the keys that the Secret must have.
func incompleteSecret(keys string) error {
	return permanentf("the Secret of store.secretName is missing or incomplete: create it in the release's namespace, with %s", keys)
}
