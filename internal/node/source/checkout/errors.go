package checkout

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/sys/unix"
)

// Class categorizes the cause of an Error, and so indicates who can fix it.
type Class string

// The error classes.
const (
	// NotFound means that the server responded but has no such repository or commit.
	NotFound Class = "not-found"
	// AuthRefused means that the credential is missing, unusable or rejected, or that the server's
	// host key does not match.
	AuthRefused Class = "auth-refused"
	// Unreachable means that the connection to the server failed or was interrupted.
	Unreachable Class = "unreachable"
	// Timeout means that Limits.Timeout expired.
	Timeout Class = "timeout"
	// TooLarge means that the limit on bytes, files or memory was exceeded.
	TooLarge Class = "too-large"
	// DiskFull means that the node has no disk space for the checkout.
	DiskFull Class = "disk-full"
	// AddressRefused means that the AddressPolicy denies the server's address, or that the server
	// responded with a redirect.
	AddressRefused Class = "refused"
	// Invalid means that the request or the repository's content is unusable; retrying does not
	// help.
	Invalid Class = "invalid"
	// Failed covers all other errors. Detail usually holds git's message.
	Failed Class = "failed"
)

// Error describes why a checkout failed. Message is one sentence for the user and contains no
// secrets.
//
// Class may be derived from git's output, which a server or a file name can influence. Use it only
// to fail the one request, never for decisions that affect others.
type Error struct {
	Class   Class
	Message string
	Detail  string // the relevant line of git's output, redacted; may be empty
	Err     error  // may be nil
	// Internal is true if Detail and Err reveal information about the node or its network. They may
	// then be logged, but must not be shown to a tenant.
	Internal bool

	pod string // the Pod that has reached its limit, if that is the cause
}

func (e *Error) Error() string {
	if e.Detail == "" {
		return e.Message
	}
	return e.Message + " (" + e.Detail + ")"
}

func (e *Error) Unwrap() error { return e.Err }

// ClassOf returns the class of an *Error in err's chain, or Failed if there is none.
func ClassOf(err error) Class {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Class
	}
	return Failed
}

func newError(class Class, message string) *Error { return &Error{Class: class, Message: message} }

// storageError converts a failure of a local operation into an *Error. It returns nil for nil, and
// an existing *Error unchanged.
func storageError(operation string, err error) error {
	if err == nil {
		return nil
	}
	e, ok := errors.AsType[*Error](err)
	if ok {
		return e
	}
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return &Error{Class: DiskFull, Message: messageDiskFull, Err: err}
	}
	return &Error{Class: Failed, Message: "the node could not " + operation, Detail: err.Error(), Err: err, Internal: true}
}

const (
	messageDiskFull = "the node has no disk space left for the checkout"
	// A closed port, a server that is not a git server and an untrusted certificate share one
	// message. Distinct messages would let a tenant scan the node's network.
	messageUnreachable = "no git server could be reached at this address, or its certificate is not trusted: check the address; the agent's log has the details"
)

// errorPattern maps a substring of the output of git, ssh, curl or a server to its cause.
type errorPattern struct {
	text    string // lower case
	class   Class
	message string
}

// errorPatterns returns the patterns in matching order. The first match wins, so specific causes
// precede messages that can be a consequence of another failure.
func errorPatterns() []errorPattern {
	const (
		noCommit   = "the server does not have this commit"
		noRepo     = "the server has no such repository, or hides it from clients without a credential"
		credential = "the server does not accept the credential"
		required   = "the server requires a credential: name a Secret that has one"
		redirected = "the server redirects to another address: use that address instead"
		hostKey    = "the server's host key is not in the known_hosts of the Secret"
		content    = "the repository has content that git refuses"
	)
	return []errorPattern{
		{"file too large", TooLarge, ""},
		{"out of memory", TooLarge, "the repository needs more memory than this node allows"},
		{"fsck error", Invalid, content},
		{"invalid path", Invalid, content},
		{"cannot create symlink", Invalid, content},
		{"file name too long", Invalid, content},
		// For a very long path, git truncates the message before the reason.
		{"cannot create directory at", Invalid, content},
		{"not our ref", NotFound, noCommit},
		{"unadvertised object", NotFound, noCommit},
		{refusedWant, NotFound, noCommit},
		{"couldn't find remote ref", NotFound, noCommit},
		{"host key verification failed", AuthRefused, hostKey},
		{"could not read username", AuthRefused, required},
		{"could not read password", AuthRefused, required},
		{"authentication failed", AuthRefused, credential},
		{"permission denied", AuthRefused, credential},
		{"returned error: 401", AuthRefused, credential},
		{"returned error: 403", AuthRefused, credential},
		{"returned error: 407", Unreachable, "the proxy refuses the connection"},
		{"response 407", Unreachable, "the proxy refuses the connection"},
		{"returned error: 404", NotFound, noRepo},
		{"returned error: 30", AddressRefused, redirected},
		{"not a git repository", NotFound, noRepo},
		{"not appear to be a git repository", NotFound, noRepo},
		{"not valid: is this a git repository", NotFound, noRepo},
		{"not found", NotFound, noRepo},
		{"unable to access", Unreachable, messageUnreachable},
		{"early eof", Unreachable, messageUnreachable},
		{"hung up", Unreachable, messageUnreachable},
		{"rpc failed", Unreachable, messageUnreachable},
		{"protocol error", Unreachable, messageUnreachable},
		{"unexpected disconnect", Unreachable, messageUnreachable},
		// git prints this after every ssh failure, whatever the cause.
		{"could not read from remote repository", Unreachable, messageUnreachable},
		{"reference is not a tree", Invalid, messageNoCommit},
		{"unable to read tree", Invalid, messageNoCommit},
		{"to a non-commit", Invalid, messageNoCommit},
		{"not a tree object", Invalid, messageNoCommit},
	}
}

// refusedWant is the start of JGit's error for a commit that it does not serve by ID: "want ID not
// valid".
const refusedWant = "remote error: want "

const messageNoCommit = "the revision does not name a commit"

// commandKind distinguishes the git commands that contact the server from the others.
type commandKind int

const (
	localCommand commandKind = iota
	remoteCommand
)

// classify converts git's stderr into an *Error, with secrets redacted. In the output of a local
// command, text that looks like a network error can only come from a file name, and is ignored.
func classify(output string, kind commandKind, secrets []string, err error) *Error {
	own, relayed := splitOutput(output)
	e := &Error{Class: Failed, Message: "git failed", Err: err}
	pattern := ""
	for _, p := range errorPatterns() {
		needsServer := p.class != TooLarge && p.class != Invalid
		if needsServer && kind == localCommand {
			continue
		}
		// The server's own words count only as evidence that it lacks something.
		serverReports := p.class == NotFound && strings.Contains(relayed, p.text)
		if serverReports || strings.Contains(own, p.text) {
			e.Class, e.Message = p.class, p.message
			pattern = p.text
			break
		}
	}
	e.Detail = detailLine(redact(output, secrets), pattern)
	e.Internal = e.Class == Unreachable
	return e
}

// splitOutput separates git's own lines from the server's error lines that git relays, lowercases
// both, and drops other "remote:" lines. The split is not reliable: a server's stderr over ssh, or
// a file name with a newline, looks like git's own output.
func splitOutput(output string) (own, relayed string) {
	for line := range strings.Lines(strings.ToLower(output)) {
		switch {
		case strings.HasPrefix(line, "remote:"):
		case strings.Contains(line, "remote error:"):
			relayed += line
		default:
			own += line
		}
	}
	return own, relayed
}

// mentionsDiskFull reports whether git's output mentions a full disk. The text may come from the
// server or from a file name, so the caller must confirm it with statfs.
func mentionsDiskFull(output string) bool {
	lower := strings.ToLower(output)
	return slices.ContainsFunc([]string{"no space left on device", "out of diskspace", "disk quota exceeded"}, func(phrase string) bool {
		return strings.Contains(lower, phrase)
	})
}

// maxDetail limits Error.Detail, in bytes. The text is controlled by the server and ends up in an
// annotation, so it is truncated and stripped of control characters.
const maxDetail = 200

// detailLine returns the first line of output that contains pattern, or else the last non-empty
// line, sanitized and truncated.
func detailLine(output, pattern string) string {
	var last string
	for line := range strings.FieldsFuncSeq(output, func(r rune) bool { return r == '\n' || r == '\r' }) {
		line = strings.TrimSpace(strings.Map(printable, line))
		if line == "" {
			continue
		}
		last = line
		if pattern != "" && strings.Contains(strings.ToLower(line), pattern) {
			break
		}
	}
	if len(last) > maxDetail {
		last = strings.ToValidUTF8(last[:maxDetail], "") + "…"
	}
	return last
}

func printable(r rune) rune {
	if unicode.IsControl(r) {
		return -1
	}
	return r
}

const redacted = "[redacted]"

var userinfo = regexp.MustCompile(`://[^/\s'"]*@`)

// redact replaces URL userinfo and all of the secrets in text.
func redact(text string, secrets []string) string {
	text = userinfo.ReplaceAllStringFunc(text, func(found string) string {
		if found == "://git@" {
			return found
		}
		return "://" + redacted + "@"
	})
	for _, s := range secrets {
		text = strings.ReplaceAll(text, s, redacted)
	}
	return text
}
