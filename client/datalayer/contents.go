package datalayer

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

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

	Server string // nfs: the NFS server; empty means the shared claim
	Path   string // nfs: the absolute path of the export on Server
	// SubPath is the directory beneath the shared claim, for type nfs without a Server.
	SubPath string

	Bucket string // s3
	Prefix string // s3: the key prefix; empty means the whole bucket

	// Mode is the most permissive mode that the environment allows; empty means read-only. With
	// grant.CopyOnWrite, each sandbox gets a private copy of a repository or a directory of the claim.
	Mode grant.Mode
	// Size, Branch and Depth are the fields of [grant.Mount] for such a copy.
	Size   int64
	Branch string
	Depth  int
	// NoExec forbids executing files from a repository. Other types are never executable.
	NoExec bool
}

// ContentError lists every invalid field of a launch and its contents.
type ContentError struct {
	Problems []ContentProblem
}

// ContentProblem describes one invalid field.
type ContentProblem struct {
	Field   string // "contents[2].revision"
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
	before := len(w.problems)
	field := fmt.Sprintf("contents[%d].", i)
	target := w.resolveTarget(field, i, c)
	m, known := w.sourceMount(field, c)
	if !known {
		return
	}
	w.checkUnusedFields(field, c)
	if !slices.Contains([]grant.Mode{"", grant.ReadOnly, grant.ReadWrite, grant.CopyOnWrite}, normalizeMode(c.Mode)) {
		w.addProblem(field+"mode", grant.CodeInvalidGrant, `mode is not "ro", "rw" or "cow"`)
	}
	if c.Private && c.Type == ContentNFS {
		w.addProblem(field+"private", grant.CodeSecretRefused, "NFS uses no credentials: the server authorizes the node's address")
	}
	if len(w.problems) > before {
		return
	}
	info, _ := m.Kind.Info()
	m.UID, m.Target = c.Name, target
	m.Mode = effectiveMode(info, c.Mode, w.launch.Mode)
	if m.Mode == grant.CopyOnWrite || normalizeMode(c.Mode) != grant.CopyOnWrite { // Clean refuses these without that mode
		m.Size, m.Branch, m.Depth = c.Size, c.Branch, c.Depth
	}
	// Only a repository is executable, because its commit pins the code.
	m.AllowExec = m.Kind == grant.KindGit && !c.NoExec
	if c.Private || info.NeedsCredentials {
		m.Secret = SecretName(w.launch.Pod, target)
	}
	m, err := grant.Clean(m)
	if refusal := (*grant.Refusal)(nil); errors.As(err, &refusal) {
		w.addProblem(strings.TrimSuffix(field, "."), refusal.Code, "%s", refusal.Message)
		return
	}
	if refusal := w.checkSupported(info, m); refusal != nil {
		w.result.Unsupported = append(w.result.Unsupported, UnsupportedContent{Index: i, Kind: m.Kind, Refusal: *refusal})
		return
	}
	w.appendMount(m)
}

// effectiveMode returns the most restrictive of the kind's, the content's and the launch's modes.
func effectiveMode(info grant.KindInfo, content, launch grant.Mode) grant.Mode {
	content = normalizeMode(content)
	if content == "" || content == grant.ReadWrite && info.ReadOnly || normalizeMode(launch) == grant.ReadOnly {
		return grant.ReadOnly
	}
	return content
}

func normalizeMode(m grant.Mode) grant.Mode {
	return grant.Mode(strings.ToLower(strings.TrimSpace(string(m))))
}

// checkSupported returns the refusal that the agents would report if the deployment cannot mount m,
// and nil if it can.
func (w *resolver) checkSupported(info grant.KindInfo, m grant.Mount) *grant.Refusal {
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
