package bundle

import (
	"regexp"
	"strings"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// Omitted replaces a value that is not safe to include.
const Omitted = "(omitted)"

// imageDigest matches the end of a pinned image reference, whose '@' follows no password.
var imageDigest = regexp.MustCompile(`@sha256:[a-f0-9]{64}\b`)

// Message returns a message that our own code wrote for a Pod's users, such as a status
// message. Those never contain data from a Secret, but they may quote a source, which a user
// may have written as a URL with a password or a signed query. A message with any of the
// characters that such URLs need is therefore omitted as a whole.
func Message(text string) string {
	if strings.ContainsAny(imageDigest.ReplaceAllString(text, ""), "@?=&%") {
		return Omitted
	}
	return text
}

// Reason is Message for a text that explains code, or names its codes itself. The messages of the
// holders' codes quote kubelet, a registry or a CSI driver, so only their causes are kept.
func Reason(code grant.Code, text string) string {
	for _, quoting := range []grant.Code{grant.CodeVolumeRefused, grant.CodePullFailed, grant.CodeHolderFailed} {
		if code == quoting || strings.Contains(text, strings.TrimPrefix(string(quoting), "NODE_MOUNT_GATEWAY_")) {
			return strings.Join(append([]string{string(quoting) + " " + Omitted}, causes(text)...), ", ")
		}
	}
	return Message(text)
}

// Mount returns the source and revision of a mount that passed grant.Clean, as the audit log
// shows them. Only a git revision is validated, so those of other kinds are dropped.
func Mount(kind grant.Kind, source, revision string) (safeSource, safeRevision string) {
	if kind != grant.KindGit {
		revision = ""
	}
	return audit.RedactSource(kind, source), revision
}

// causes classifies text that we do not control, such as an error that quotes a remote server.
// It returns the phrases of a fixed list that occur in text, so nothing of text itself is copied.
func causes(text string) []string {
	var found []string
	text = strings.ToLower(text)
	for _, phrase := range []string{
		"device or resource busy", "permission denied", "operation not permitted", "no such file or directory", "no such device",
		"not a directory", "file exists", "invalid argument", "read-only file system", "no space left on device", "disk quota exceeded",
		"input/output error", "stale file handle", "transport endpoint is not connected", "too many open files", "cannot allocate memory",
		"connection refused", "connection reset", "no route to host", "no such host", "certificate", "deadline exceeded", "timeout",
		"timed out", "canceled", "forbidden", "unauthorized", "not found", "has been modified", "too many requests", "expired", "panic",
		"exceeded quota", "too many pods", "insufficient", "untolerated taint", "node affinity", "access denied", "manifest unknown",
		"does not exist", "being deleted", "readwriteoncepod", "attach",
	} {
		if strings.Contains(text, phrase) {
			found = append(found, phrase)
		}
	}
	return found
}
