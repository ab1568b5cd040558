package datalayer

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// ContentType is the storage type of a [Content].
type ContentType string

// The content types, each with the kind that it is granted as.
const (
	ContentGit ContentType = "git" // git
	ContentNFS ContentType = "nfs" // shared-folder, or nfs if Server is set
	ContentS3  ContentType = "s3"  // cloud-storage
)

// Content is a repository, dataset or bucket that an environment provides to all its sandboxes.
// Fields that do not apply to its Type must be empty, which catches a wrong Type.
type Content struct {
	// Name is the display name. It becomes the mount's UID.
	Name string
	// Target is the directory name in the sandbox. If it is empty, it is derived from Name.
	Target string
	Type   ContentType

	URL      string // git: the repository, without credentials
	Revision string // git: the full commit id
	// Private means that the repository needs credentials. Buckets always do.
	Private bool

	Server string // nfs: the NFS server; empty means the shared volume
	Path   string // nfs: the absolute path of the export on Server
	// SubPath is the directory beneath the shared volume, for type nfs without a Server.
	SubPath string

	Bucket string // s3
	Prefix string // s3: the key prefix; empty means the whole bucket

	// Mode is the most permissive mode that the environment allows; empty means read-only. With
	// grant.CopyOnWrite, each sandbox gets a private copy of a repository or a directory of the shared volume.
	Mode grant.Mode
	// Size, Branch and Depth are the fields of [grant.Mount] for such a copy.
	Size   int64
	Branch string
	Depth  int
	// NoExec forbids executing files from a repository. Other types are never executable.
	NoExec bool
}

// ContentError lists every invalid mount, attachment and content of a launch.
type ContentError struct {
	Problems []ContentProblem
}

// ContentProblem is the first problem of one of them.
type ContentProblem struct {
	Field   string // "contents[2]"
	Code    grant.Code
	Message string // one sentence; never quotes a value that may be a credential
}

// Error returns one line per problem.
func (e *ContentError) Error() string {
	lines := make([]string, 0, len(e.Problems)+1)
	lines = append(lines, "the launch has invalid mounts or contents:")
	for _, p := range e.Problems {
		lines = append(lines, "  "+p.Field+": "+p.Message)
	}
	return strings.Join(lines, "\n")
}

// SecretName returns the name of the Secret for one target of a Pod. It is deterministic, so that a
// retried launch finds its Secret, and unique per Pod, because a Secret has one owner. The target
// is hashed because it may not be a valid Secret name.
func SecretName(pod client.PodRef, target string) string {
	sum := sha256.Sum256([]byte(string(pod.UID) + "/" + target))
	return "node-mount-" + hex.EncodeToString(sum[:10])
}

func (w *resolver) addContent(i int, c Content) {
	field := fmt.Sprintf("contents[%d]", i)
	m, refusal := c.mount(w.launch)
	if refusal != nil {
		w.addProblem(field, refusal.Code, refusal.Message)
		return
	}
	m, valid := w.reserve(field, m)
	if !valid {
		return
	}
	if refusal := w.checkSupported(m); refusal != nil {
		w.result.Unsupported = append(w.result.Unsupported, UnsupportedContent{Index: i, Kind: m.Kind, Refusal: *refusal})
		return
	}
	w.appendMount(m)
}

// mount returns the content as a mount. It refuses only what grant.Clean cannot see in that.
func (c Content) mount(launch Launch) (grant.Mount, *grant.Refusal) {
	m, refusal := c.source()
	if refusal != nil {
		return m, refusal
	}
	target := strings.TrimSpace(c.Target)
	if target == "" {
		var problem string
		if target, problem = targetFromName(c.Name); problem != "" {
			return m, &grant.Refusal{Code: grant.CodeInvalidTarget, Message: problem}
		}
	}
	switch {
	case !slices.Contains([]grant.Mode{"", grant.ReadOnly, grant.ReadWrite, grant.CopyOnWrite}, normalizeMode(c.Mode)):
		return m, &grant.Refusal{Code: grant.CodeInvalidGrant, Message: `mode is not "ro", "rw" or "cow"`}
	case c.Private && c.Type == ContentNFS:
		return m, &grant.Refusal{Code: grant.CodeSecretRefused, Message: "NFS uses no credentials, so it cannot be private: the server authorizes the node's address"}
	}
	fieldsByType := map[ContentType]string{ContentGit: c.URL + c.Revision, ContentNFS: c.Server + c.Path + c.SubPath, ContentS3: c.Bucket + c.Prefix}
	for of, fields := range fieldsByType {
		if of != c.Type && fields != "" {
			return m, &grant.Refusal{Code: grant.CodeInvalidGrant, Message: fmt.Sprintf("it has fields of the type %q: remove them, or correct the type", of)}
		}
	}
	info, _ := m.Kind.Info()
	m.UID = c.Name
	m.Target = target
	m.Mode = effectiveMode(info, c.Mode, launch.Mode)
	// grant.Clean refuses these fields without the mode cow, which is no mistake if the launch has restricted the mode.
	if isRestrictedCopy := normalizeMode(c.Mode) == grant.CopyOnWrite && m.Mode != grant.CopyOnWrite; !isRestrictedCopy {
		m.Size, m.Branch, m.Depth = c.Size, c.Branch, c.Depth
	}
	// Only a repository is executable, because its commit pins the code.
	m.AllowExec = m.Kind == grant.KindGit && !c.NoExec
	if c.Private || info.NeedsCredentials {
		m.Secret = SecretName(launch.Pod, target)
	}
	return m, nil
}

// source returns a mount with the content's kind, source and revision. No field may end up in another's part of the source.
func (c Content) source() (grant.Mount, *grant.Refusal) {
	invalid := func(message string) (grant.Mount, *grant.Refusal) {
		return grant.Mount{}, &grant.Refusal{Code: grant.CodeInvalidSource, Message: message}
	}
	server := strings.TrimSpace(c.Server)
	path := strings.TrimSpace(c.Path)
	bucket := strings.TrimSpace(c.Bucket)
	isValidBucket := bucket != "" && !strings.Contains(bucket, "/")
	switch {
	case c.Type == ContentGit:
		return grant.Mount{Kind: grant.KindGit, Source: c.URL, Revision: c.Revision}, nil
	case c.Type == ContentS3 && !isValidBucket:
		return invalid("the bucket is empty or has a slash: name it, and move the rest to prefix")
	case c.Type == ContentS3: // the trailing slash protects white space at the end of the prefix, which is significant
		return grant.Mount{Kind: grant.KindBucket, Source: bucket + "/" + strings.TrimSpace(c.Prefix) + "/"}, nil
	case c.Type != ContentNFS:
		return grant.Mount{}, &grant.Refusal{Code: grant.CodeUnsupportedKind, Message: `the type must be "git", "nfs" or "s3"`}
	case server == "" && path == "" && c.SubPath != "":
		return grant.Mount{Kind: grant.KindSharedFolder, Source: c.SubPath}, nil
	case server == "" || path == "" || c.SubPath != "":
		return invalid("set either subPath, for the shared volume, or both server and path")
	case strings.Contains(server, "/"):
		return invalid("the server is not a valid host: use a DNS name or an address")
	case strings.Contains(server, ":") && !strings.HasPrefix(server, "["): // an IPv6 address
		server = "[" + server + "]"
	}
	return grant.Mount{Kind: grant.KindNFS, Source: server + ":" + path}, nil
}

// targetFromName derives a target by replacing invalid characters with hyphens. It rejects
// non-ASCII names, because different names could collapse into the same target.
func targetFromName(name string) (target, problem string) {
	name = strings.TrimSpace(name)
	if name == "" {
		return "", "name and target are both empty: set one of them"
	}
	var b strings.Builder
	for _, r := range name {
		isPrintableASCII := r <= unicode.MaxASCII && !unicode.IsControl(r)
		switch {
		case !isPrintableASCII, r == '/', r == '\\':
			return "", "cannot derive a target from a name with a slash, a control character or a non-ASCII character: set a target"
		case unicode.IsLetter(r), unicode.IsDigit(r), strings.ContainsRune("._-", r):
			b.WriteRune(r)
		default:
			b.WriteByte('-')
		}
	}
	target = strings.TrimRight(strings.TrimLeft(b.String(), ".-"), "-")
	if target == "" {
		return "", "cannot derive a target from a name without letters or digits: set a target"
	}
	return target, ""
}

// effectiveMode returns the most restrictive of the kind's, the content's and the launch's modes.
func effectiveMode(info grant.KindInfo, content, launch grant.Mode) grant.Mode {
	content = normalizeMode(content)
	cannotBeWritten := content == grant.ReadWrite && info.ReadOnly
	if content == "" || cannotBeWritten || normalizeMode(launch) == grant.ReadOnly {
		return grant.ReadOnly
	}
	return content
}

func normalizeMode(m grant.Mode) grant.Mode {
	return grant.Mode(strings.ToLower(strings.TrimSpace(string(m))))
}

// checkSupported returns the refusal that the agents would report if the deployment cannot mount m,
// and nil if it can.
func (w *resolver) checkSupported(m grant.Mount) *grant.Refusal {
	info, _ := m.Kind.Info()
	switch {
	case !slices.Contains(w.launch.EnabledKinds, m.Kind):
		return &grant.Refusal{
			Key: m.Target, Code: info.UnsupportedCode(),
			Message: fmt.Sprintf("the kind %q is not enabled in this deployment: set %s", info.Kind, info.ChartValue),
		}
	case m.Mode == grant.CopyOnWrite && !slices.Contains(w.launch.EnabledKinds, grant.KindEmpty):
		return &grant.Refusal{
			Key: m.Target, Code: grant.CodeUnsupportedKind,
			Message: `the mode "cow" is not enabled in this deployment: set ` + grant.CopyOnWriteValue,
		}
	case m.Secret != "" && !w.launch.Credentials:
		return &grant.Refusal{
			Key: m.Target, Code: grant.CodeSecretRefused,
			Message: "the agents of this deployment may not read Secrets: enable credentials",
		}
	}
	return nil
}
