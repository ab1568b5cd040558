package client

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
)

// ContentType says where a content of an environment comes from.
type ContentType string

// The types of contents, and the kind that each is granted as.
const (
	ContentGit ContentType = "git" // git
	ContentNFS ContentType = "nfs" // shared-folder, or nfs where it names a server
	ContentS3  ContentType = "s3"  // cloud-storage
)

// Content is one thing that an environment promises its sandboxes. A field that
// its type does not use has to be empty: it would say that the type is mistyped.
type Content struct {
	// Name is what people call it. It is the uid of the grant.
	Name string
	// Target is the folder's name in the sandbox; empty means that it is made of
	// Name.
	Target string
	Type   ContentType

	URL      string // git: the repository, without credentials
	Revision string // git: the full commit id
	// Private: the repository is fetched with a credential. A bucket always is.
	Private bool

	Server string // nfs: the host of an export; empty means the shared claim
	Path   string // nfs: the export of Server, from its root
	// SubPath is the folder beneath the shared claim, of a content of type nfs that
	// names no Server.
	SubPath string

	Bucket string // s3
	Prefix string // s3: what the keys begin with; empty means the whole bucket

	// Mode is the most that the environment permits; empty means read-only.
	Mode grant.Mode
	// NoExec forbids programs in a repository. Data never has any.
	NoExec bool
}

// ContentError lists everything that is wrong with what a launch is to be granted.
type ContentError struct {
	Problems []ContentProblem
}

// ContentProblem is one field that cannot be used.
type ContentProblem struct {
	Field   string // "contents[2].revision"
	Code    grant.Code
	Message string // one sentence; it repeats nothing that may be a credential
}

// Error has a line for each problem.
func (e *ContentError) Error() string {
	lines := make([]string, 0, len(e.Problems)+1)
	lines = append(lines, "the launch cannot be granted what it has:")
	for _, p := range e.Problems {
		lines = append(lines, "  "+p.Field+": "+p.Message)
	}
	return strings.Join(lines, "\n")
}

// SecretName is the name of the Secret for a target of a Pod: the same each time,
// so that a launch that is tried again finds its Secret, and another for each Pod,
// because a Secret belongs to one. A target itself may be no name of a Secret.
func SecretName(pod PodRef, target string) string {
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
	if !slices.Contains([]grant.Mode{"", grant.ReadOnly, grant.ReadWrite}, normalizeMode(c.Mode)) {
		w.addProblem(field+"mode", grant.CodeInvalidGrant, `mode is neither "ro" nor "rw"`)
	}
	if c.Private && c.Type == ContentNFS {
		w.addProblem(field+"private", grant.CodeSecretRefused, "NFS uses no credential: the server decides by the node's address")
	}
	if len(w.problems) > before {
		return
	}
	info, _ := m.Kind.Info()
	m.UID, m.Target = c.Name, target
	m.Mode = effectiveMode(info, c.Mode, w.launch.Mode)
	// A repository holds programs as well, which the commit has pinned.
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

// effectiveMode is the most that everybody permits. A shared checkout is read-only
// whatever anybody says.
func effectiveMode(info grant.KindInfo, content, launch grant.Mode) grant.Mode {
	if info.ReadOnly || normalizeMode(content) != grant.ReadWrite || normalizeMode(launch) == grant.ReadOnly {
		return grant.ReadOnly
	}
	return grant.ReadWrite
}

func normalizeMode(m grant.Mode) grant.Mode {
	return grant.Mode(strings.ToLower(strings.TrimSpace(string(m))))
}

// checkSupported is what the deployment's agents would answer to a mount that none of
// them makes, and nil for any other.
func (w *resolver) checkSupported(info grant.KindInfo, m grant.Mount) *grant.Refusal {
	switch {
	case !slices.Contains(w.launch.EnabledKinds, m.Kind):
		return &grant.Refusal{
			Key: m.Target, Code: info.UnsupportedCode(),
			Message: fmt.Sprintf("no agent of this deployment serves the kind %q: set %s", info.Kind, info.ChartValue),
		}
	case m.Secret != "" && !w.launch.Credentials:
		return &grant.Refusal{
			Key: m.Target, Code: grant.CodeSecretRefused,
			Message: "no agent of this deployment may read Secrets: turn nodeMountGateway.credentials on",
		}
	}
	return nil
}
