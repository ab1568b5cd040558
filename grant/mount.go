package grant

import (
	"cmp"
	"fmt"
	"io/fs"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// Mode is the access mode of a mount.
type Mode string

const (
	// ReadOnly makes a mount and all its submounts read-only.
	ReadOnly Mode = "ro"
	// ReadWrite allows writes, subject to file permissions.
	ReadWrite Mode = "rw"
	// CopyOnWrite gives the Pod a private, writable copy of a source that stays unchanged. The changes are
	// on the node's disk, and are kept until they are discarded or the Pod ends. See [Copy].
	CopyOnWrite Mode = "cow"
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
	// SecretVersion is an opaque version of the content of a KindSecret, or "". When it changes, the agent updates the
	// files at once, and not only at its next resync. It is limited to 128 printable ASCII characters, and is not
	// hashed.
	SecretVersion string
	// Owner is "UID:GID" in decimal, or "" for the user and group that the Pod runs as. It owns a home
	// folder that the grant creates, and the files of a bucket, a bridge, a Secret or a copy.
	Owner string
	// FileMode holds the permission bits of the files of KindSecret, or 0 for a default that ssh accepts. It is
	// "0440" or the like in JSON.
	FileMode fs.FileMode
	// User is an opaque ID of the person for whom the mount is granted, or "": at most 128 letters, digits, '.', '_'
	// and '-'. An entry never gets the [Copy] of another user.
	User string

	// Request groups the entries that an application needs together: node-mounts-sandbox does not proceed on one of
	// them until all are mounted. The entries without a Request are one such group, so give an optional mount a Request
	// of its own. A Request is limited to 512 printable ASCII characters, and is not hashed.
	Request string
	// Missing marks the Request as incomplete. It is the target of one of its mounts that the writer has refused or
	// cannot grant yet, or "". The entry is mounted regardless. Missing is not hashed.
	Missing string

	// LFSPointers mounts the pointers of Git LFS, in place of their content, in a read-only repository. It is
	// "lfs": "pointers" in JSON. A writable copy always has the pointers, so Clean clears it there.
	LFSPointers bool

	// The remaining exported fields require the mode CopyOnWrite.

	// Size is the size in bytes of the filesystem that holds the changes, from MinSize to MaxSize. Clean
	// rounds it up to a multiple of 1 MiB, and treats 0 as DefaultSize. It is "10Gi" or the like in JSON.
	Size int64
	// Snapshot is "NAME@ID@DIGEST" of the MountSnapshot that the mount starts from, or "". See [ObjectRef].
	Snapshot string
	// Branch is the branch that a copy of a repository starts on, with its upstream, or "" for a detached HEAD.
	// Depth limits the copy's history as in git-clone(1); 0 means all. A Snapshot determines both.
	Branch string
	Depth  int
	// Workspace is "NAME@ID" of the Workspace that keeps the changes beyond the Pod, or "". The other fields name its base.
	Workspace string
	// SaveInterval is the time between the workspace's saves, at least a second, or 0 for [DefaultSaveInterval]. It is
	// "5m0s" or the like in JSON.
	SaveInterval time.Duration
	// Takeover accepts a loss of changes, or is "". It is the ID of the [Copy] that has not released the workspace, or
	// the name of damage in the store, whose files are then left out. Changing it or SaveInterval remounts nothing.
	Takeover string
	// MinRecord is the highest record number that is known to have been stored for the workspace, or 0. If the store's
	// newest record is older, the agent reports a [Loss]. Changing MinRecord remounts nothing. It is a string of digits
	// in JSON.
	MinRecord int64

	// exact is a copy of Source if that is cleaned but starts or ends with white space ("/home/u /"
	// cleans to "home/u "). Trimming it again would name a different directory.
	exact string
}

// EffectiveMode returns the mode that the agent mounts m with: [ReadOnly] instead of [ReadWrite] if its kind is never writable.
func (m Mount) EffectiveMode() Mode {
	if info, _ := m.Kind.Info(); info.ReadOnly && m.Mode != CopyOnWrite {
		return ReadOnly
	}
	return cmp.Or(m.Mode, ReadWrite)
}

const lfsPointers = "pointers"

func (m Mount) encodedLFS() string {
	if m.LFSPointers {
		return lfsPointers
	}
	return ""
}

func (m Mount) encodedFileMode() string {
	if m.FileMode == 0 {
		return ""
	}
	return fmt.Sprintf("%04o", uint32(m.FileMode))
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

// entry is an unvalidated mount, from an annotation or a caller.
type entry struct {
	text   map[string]string // by key of MountFields
	faults map[string]string // why a value is rejected; completes a sentence that starts with its key

	exact     bool // the source is already cleaned, so its white space is significant
	notObject bool // the array element is not a JSON object
}

// entryOf returns m as an annotation would have it, so that a caller's mount passes the same validation.
func entryOf(m Mount) entry {
	m.Mode = cmp.Or(m.Mode, ReadWrite)
	e := entry{text: map[string]string{}, faults: map[string]string{}, exact: m.exact != "" && m.exact == m.Source}
	for key, value := range m.members() {
		if text := fmt.Sprint(value); utf8.ValidString(text) {
			e.text[key] = text
		} else {
			e.faults[key] = faultText
		}
	}
	if m.Size != 0 {
		mebibytes := m.Size >> 20
		if m.Size%(1<<20) != 0 {
			mebibytes++
		}
		e.text["size"] = fmt.Sprint(mebibytes, "Mi")
	}
	return e
}

// targetKey returns the entry's target, or "" and an error message if it is invalid.
func (e entry) targetKey() (target, problem string) {
	if fault := e.faults["target"]; fault != "" {
		return "", "target " + fault
	}
	target = trimSpace(e.text["target"])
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
	m := Mount{UID: sanitizeUID(e.text["uid"]), Target: target}
	steps := []struct {
		code  Code
		keys  []string
		clean func(m *Mount) (problem string) // sets these fields in m, which has those of the earlier steps
	}{
		{CodeUnsupportedKind, []string{"kind"}, e.cleanKind},
		{CodeInvalidGrant, []string{"mode", "allow_exec"}, e.cleanMode},
		{CodeInvalidSource, []string{"source"}, e.cleanSource},
		{CodeInvalidSource, []string{"revision"}, e.cleanRevision},
		{CodeSecretRefused, []string{"secret", "secret_version"}, e.cleanSecret},
		{CodeInvalidGrant, []string{"owner"}, e.cleanOwner},
		{CodeInvalidGrant, []string{"size", "snapshot"}, e.cleanCopyOnWrite},
		{CodeInvalidGrant, []string{"branch", "depth"}, e.cleanHistory},
		{CodeInvalidGrant, []string{"workspace", "save_interval", "takeover", "min_record"}, e.cleanWorkspace},
		{CodeInvalidGrant, []string{"file_mode"}, e.cleanFileMode},
		{CodeInvalidGrant, []string{"lfs"}, e.cleanLFS},
		{CodeInvalidGrant, []string{"user", "request", "missing"}, e.cleanRequest},
	}
	for _, step := range steps {
		for _, key := range step.keys {
			if fault := e.faults[key]; fault != "" {
				return refuse(target, step.code, key+" "+fault)
			}
		}
		if problem := step.clean(&m); problem != "" {
			return refuse(target, step.code, problem)
		}
	}
	if trimSpace(m.Source) != m.Source {
		m.exact = m.Source
	}
	return m, nil
}

// indexKey returns the refusal key of an entry without a valid target.
func indexKey(index int) string { return fmt.Sprintf("#%d", index) }

func (e entry) cleanLFS(m *Mount) (problem string) {
	switch text := trimSpace(e.text["lfs"]); {
	case text == "":
		return ""
	case m.Kind != KindGit:
		return "lfs requires the kind git"
	case text != lfsPointers:
		return describeField("lfs", text) + ` is not "pointers"`
	}
	m.LFSPointers = m.Mode != CopyOnWrite
	return ""
}

func (e entry) cleanKind(m *Mount) (problem string) {
	kind := trimSpace(e.text["kind"])
	if _, known := Kind(kind).Info(); !known {
		return describeField("kind", kind) + " is not a known kind"
	}
	m.Kind = Kind(kind)
	return ""
}

// cleanMode has no fallback for an invalid value, so that a mistyped mode cannot become writable.
func (e entry) cleanMode(m *Mount) (problem string) {
	mode := Mode(strings.ToLower(trimSpace(e.text["mode"])))
	if mode != ReadOnly && mode != ReadWrite && mode != CopyOnWrite {
		return describeField("mode", e.text["mode"]) + ` is not "ro", "rw" or "cow"`
	}
	m.Mode = mode
	m.AllowExec = e.text["allow_exec"] == "true"
	return ""
}

func (e entry) cleanSource(m *Mount) (problem string) {
	info, _ := m.Kind.Info()
	text := e.text["source"]
	if !e.exact || !info.keepsSpaces {
		text = trimSpace(text)
	}
	cleaned, problem := info.source(text)
	switch {
	case problem == "":
		m.Source = cleaned
		return ""
	case m.Kind == KindSecret: // see cleanSecret
		return "source " + problem
	}
	return describeField("source", text) + " " + problem
}

// cleanRevision requires a full commit id for git. Other kinds do not use the revision, but it is
// kept because it is part of the hash.
func (e entry) cleanRevision(m *Mount) (problem string) {
	revision := trimSpace(e.text["revision"])
	isCommitID := len(revision) == 40 && consistsOf(revision, 40, isLowerHex)
	switch {
	case m.Kind == KindGit && !isCommitID:
		return describeField("revision", revision) + " is not a commit id of 40 lower-case hex digits: pin the commit, not a branch or a tag"
	case revision != "" && !consistsOf(revision, 128, isPrintable):
		return describeField("revision", revision) + " is not printable ASCII of at most 128 characters"
	}
	m.Revision = revision
	return ""
}

func (e entry) cleanSecret(m *Mount) (problem string) {
	m.Secret = trimSpace(e.text["secret"])
	if m.Secret != "" && !validObjectName(m.Secret) {
		// The value is never quoted: a user may have pasted the secret itself.
		return "secret is not the name of a Kubernetes Secret: use lower-case letters, digits, '-' and '.'"
	}
	m.SecretVersion = e.text["secret_version"]
	if m.SecretVersion != "" && !consistsOf(m.SecretVersion, 128, isPrintable) {
		return "secret_version is not printable ASCII of at most 128 characters"
	}
	return ""
}

func (e entry) cleanOwner(m *Mount) (problem string) {
	text := trimSpace(e.text["owner"])
	if text == "" {
		return ""
	}
	owner, err := ParseOwner(text)
	if err != nil {
		return "owner: " + err.Error()
	}
	m.Owner = owner.String()
	return ""
}

func (e entry) cleanFileMode(m *Mount) (problem string) {
	text := trimSpace(e.text["file_mode"])
	mode, err := strconv.ParseUint(text, 8, 9)
	switch {
	case text == "":
		return ""
	case m.Kind != KindSecret:
		return "file_mode requires the kind secret"
	case err != nil || mode == 0:
		return describeField("file_mode", text) + " is not an octal mode from 0001 to 0777, such as 0440"
	}
	m.FileMode = fs.FileMode(mode)
	return ""
}

func (e entry) cleanRequest(m *Mount) (problem string) {
	m.User = e.text["user"]
	m.Request = e.text["request"]
	m.Missing = e.text["missing"]
	switch {
	case m.User != "" && !consistsOf(m.User, 128, isName):
		return "user is not an ID of at most 128 letters, digits, '.', '_' and '-'"
	case m.Request != "" && !consistsOf(m.Request, 512, isPrintable):
		return "request is not printable ASCII of at most 512 characters"
	case m.Missing != "" && !validTarget(m.Missing):
		return "missing is not a target"
	}
	return ""
}
