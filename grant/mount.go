package grant

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Mode is the access mode of a mount.
type Mode string

const (
	// ReadOnly makes a mount and all its submounts read-only.
	ReadOnly Mode = "ro"
	// ReadWrite allows writes, subject to file permissions.
	ReadWrite Mode = "rw"
	// CopyOnWrite gives the Pod a private, writable view of a source that stays unchanged. The changes are
	// on the node's disk, and are discarded when the target is revoked or the Pod ends.
	CopyOnWrite Mode = "cow"

	// suspended replaces CopyOnWrite in the JSON of a Mount that is Suspended. It has the same length, so the
	// size limit of annotations cannot block a suspension.
	suspended Mode = "off"
)

// Mount is one entry of a grant. Mounts returned by [Decode] and [Clean] are cleaned and valid;
// [Encode] cleans and validates its input.
type Mount struct {
	UID       string // an identifier chosen by the writer; not validated or hashed
	Kind      Kind
	Source    string // in the format of its kind; see KindInfo.SourceForm
	Target    string // path beneath the Pod's mount directory: one to three segments, as in models/nlp/bert
	Mode      Mode   // Clean and Encode treat "" as ReadWrite
	AllowExec bool   // files in the mount may be executed
	Revision  string // git: commit id, 40 lower-case hex digits
	// Secret is the name of a Secret that the Pod owns, or "" if none is needed. For KindSecret it is
	// the Secret to read in place of Source, such as a copy of it.
	Secret string
	// Owner is "UID:GID" in decimal, or "" for the user and group that the Pod runs as. It owns a home
	// folder that the grant creates, and the files of a bucket, a bridge or a copy-on-write mount.
	Owner string

	// The remaining exported fields require the mode CopyOnWrite.

	// Size is the size in bytes of the filesystem that holds the changes, from MinSize to MaxSize. Clean
	// rounds it up to a multiple of 1 MiB, and treats 0 as DefaultSize. It is "10Gi" or the like in JSON.
	Size int64
	// Snapshot is "NAME@UID@DIGEST" of the MountSnapshot that the mount starts from, or "". See [SnapshotRef].
	Snapshot string
	// Branch is the branch that a copy of a repository starts on, with its upstream, or "" for a detached HEAD.
	// Depth limits the copy's history as in git-clone(1); 0 means all. A fork takes both from its Snapshot.
	Branch string
	Depth  int
	// ResetAt is a time in RFC 3339, or "". The agent discards the mount's changes whenever it is later than
	// any earlier value. See [Mount.Reset].
	ResetAt string
	// Suspended makes the agent unmount the target, but keep its changes. The controller sets it while a
	// MountPolicy does not allow the mount. In JSON, the mode is then "off".
	Suspended bool

	// exact is a copy of Source if that is cleaned but starts or ends with white space ("/home/u /"
	// cleans to "home/u "). Trimming it again would name a different directory.
	exact string
}

func (m Mount) encodedMode() string {
	if m.Suspended && m.Mode == CopyOnWrite {
		return string(suspended)
	}
	return string(m.Mode)
}

// Refusal is the error for an entry, or a whole set, that is not mounted.
type Refusal struct {
	Key     string // key in Status.Failed: the valid target, "#<index>", or WholeSet
	Code    Code
	Message string // one sentence for the author of the grant
}

// Error returns the code, the key and the message.
func (r *Refusal) Error() string {
	return fmt.Sprintf("%s: %s: %s", r.Code, r.Key, r.Message)
}

// Clean trims and validates the fields of m, and returns the mount as it is hashed and encoded. It
// is idempotent. The error is a [*Refusal] whose Key is the target, or "#0" if the target is
// invalid.
func Clean(m Mount) (Mount, error) {
	cleaned, refusal := entryOf(m).clean(0)
	if refusal != nil {
		return Mount{}, refusal
	}
	return cleaned, nil
}

// field is the value of a string field, or the reason why it was rejected.
type field struct {
	text  string
	fault string // completes a sentence that starts with the field's name
}

// entry is an unvalidated mount, from an annotation or a caller.
type entry struct {
	uid, kind, source, target, mode, revision, secret, owner field
	size, snapshot, resetAt, branch, depth                   field

	allowExec      bool
	allowExecFault string
	exact          bool // the source is already cleaned, so its white space is significant
	notObject      bool // the array element is not a JSON object
}

func entryOf(m Mount) entry {
	text := func(s string) field {
		if !utf8.ValidString(s) {
			return field{fault: faultText}
		}
		return field{text: s}
	}
	if m.Mode == "" {
		m.Mode = ReadWrite
	}
	size := ""
	if m.Size != 0 {
		size = fmt.Sprint(m.Size>>20+min(m.Size&(1<<20-1), 1), "Mi")
	}
	return entry{
		size: text(size), snapshot: text(m.Snapshot), resetAt: text(m.ResetAt), branch: text(m.Branch), depth: text(strconv.Itoa(m.Depth)),
		uid: text(m.UID), kind: text(string(m.Kind)), source: text(m.Source), target: text(m.Target),
		mode: text(m.encodedMode()), revision: text(m.Revision), secret: text(m.Secret), owner: text(m.Owner),
		allowExec: m.AllowExec, exact: m.exact != "" && m.exact == m.Source,
	}
}

// targetKey returns the entry's target, or "" and an error message if it is invalid.
func (e entry) targetKey() (target, problem string) {
	if e.target.fault != "" {
		return "", "target " + e.target.fault
	}
	target = trimSpace(e.target.text)
	if !validTarget(target) {
		return "", describeField("target", target) + " is not a valid directory name: use at most 127 letters, digits, '.', '_' and '-', the first a letter, a digit or '_'; or up to three such names, as in models/nlp/bert"
	}
	return target, ""
}

// clean validates the entry. The order is part of the protocol: the target first, so that a refusal
// has a key, and the kind before the source, because it determines the source's format.
func (e entry) clean(index int) (Mount, *Refusal) {
	refuse := func(key string, code Code, message string) (Mount, *Refusal) {
		return Mount{}, &Refusal{Key: key, Code: code, Message: message}
	}
	if e.notObject {
		return refuse(indexKey(index), CodeInvalidGrant, "the entry is not an object: write each mount as a JSON object")
	}
	target, problem := e.targetKey()
	if problem != "" {
		return refuse(indexKey(index), CodeInvalidTarget, problem)
	}
	info, problem := e.kindInfo()
	if problem != "" {
		return refuse(target, CodeUnsupportedKind, problem)
	}
	mode, problem := e.access()
	if problem != "" {
		return refuse(target, CodeInvalidGrant, problem)
	}
	source, problem := e.cleanSource(info)
	if problem != "" {
		return refuse(target, CodeInvalidSource, problem)
	}
	revision, problem := e.cleanRevision(info.Kind)
	if problem != "" {
		return refuse(target, CodeInvalidSource, problem)
	}
	secret, problem := e.cleanSecret()
	if problem != "" {
		return refuse(target, CodeSecretRefused, problem)
	}
	owner, problem := e.cleanOwner()
	if problem != "" {
		return refuse(target, CodeInvalidGrant, problem)
	}
	m := Mount{
		UID: sanitizeUID(e.uid.text), Kind: info.Kind, Source: source, Target: target,
		Mode: mode, AllowExec: e.allowExec, Revision: revision, Secret: secret, Owner: owner,
	}
	if mode == suspended {
		m.Mode, m.Suspended = CopyOnWrite, true
	}
	if problem := cmp.Or(e.cleanCopyOnWrite(&m, info), e.cleanHistory(&m)); problem != "" {
		return refuse(target, CodeInvalidGrant, problem)
	}
	if trimSpace(source) != source {
		m.exact = source
	}
	return m, nil
}

// indexKey returns the refusal key of an entry without a valid target.
func indexKey(index int) string { return fmt.Sprintf("#%d", index) }

func (e entry) kindInfo() (KindInfo, string) {
	if e.kind.fault != "" {
		return KindInfo{}, "kind " + e.kind.fault
	}
	kind := trimSpace(e.kind.text)
	info, ok := Kind(kind).Info()
	if !ok {
		return KindInfo{}, describeField("kind", kind) + " is not a known kind"
	}
	return info, ""
}

// access validates mode and allow_exec. An invalid value has no fallback, so that a mistyped mode
// cannot become writable.
func (e entry) access() (Mode, string) {
	if e.mode.fault != "" {
		return "", "mode " + e.mode.fault
	}
	mode := Mode(strings.ToLower(trimSpace(e.mode.text)))
	if mode != ReadOnly && mode != ReadWrite && mode != CopyOnWrite && mode != suspended {
		return "", describeField("mode", e.mode.text) + ` is not "ro", "rw" or "cow"`
	}
	if e.allowExecFault != "" {
		return "", "allow_exec " + e.allowExecFault
	}
	return mode, ""
}

func (e entry) cleanSource(info KindInfo) (string, string) {
	if e.source.fault != "" {
		return "", "source " + e.source.fault
	}
	text := e.source.text
	if !e.exact || !info.keepsSpaces {
		text = trimSpace(text)
	}
	cleaned, problem := info.source(text)
	switch {
	case problem == "":
		return cleaned, ""
	case info.Kind == KindSecret: // see cleanSecret
		return "", "source " + problem
	}
	return "", describeField("source", text) + " " + problem
}

// cleanRevision requires a full commit id for git. Other kinds do not use the revision, but it is
// kept because it is part of the hash.
func (e entry) cleanRevision(kind Kind) (string, string) {
	if e.revision.fault != "" {
		return "", "revision " + e.revision.fault
	}
	revision := trimSpace(e.revision.text)
	switch {
	case kind == KindGit && (len(revision) != 40 || !consistsOf(revision, 40, isLowerHex)):
		return "", describeField("revision", revision) + " is not a commit id of 40 lower-case hex digits: pin the commit, not a branch or a tag"
	case revision != "" && !consistsOf(revision, 128, isPrintable):
		return "", describeField("revision", revision) + " is not printable ASCII of at most 128 characters"
	}
	return revision, ""
}

func (e entry) cleanSecret() (string, string) {
	if e.secret.fault != "" {
		return "", "secret " + e.secret.fault
	}
	secret := trimSpace(e.secret.text)
	if secret != "" && !validSecretName(secret) {
		// The value is never quoted: a user may have pasted the secret itself.
		return "", "secret is not the name of a Kubernetes Secret: use lower-case letters, digits, '-' and '.'"
	}
	return secret, ""
}

func (e entry) cleanOwner() (string, string) {
	if e.owner.fault != "" {
		return "", "owner " + e.owner.fault
	}
	text := trimSpace(e.owner.text)
	if text == "" {
		return "", ""
	}
	owner, err := ParseOwner(text)
	if err != nil {
		return "", "owner: " + err.Error()
	}
	return owner.String(), ""
}
