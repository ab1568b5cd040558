package datalayer

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/datalayer/node-mounts/grant"
)

// placeholderCommit is a valid revision, used while another field is validated.
const placeholderCommit = "0000000000000000000000000000000000000000"

// validateMount returns the refusal for m, or nil if it is valid. grant.Clean stops at the first
// invalid field, so callers validate one field at a time, with placeholders for the others.
func validateMount(m grant.Mount) *grant.Refusal {
	if m.Target == "" {
		m.Target = "t"
	}
	if m.Kind == grant.KindGit && m.Revision == "" {
		m.Revision = placeholderCommit
	}
	var refused *grant.Refusal
	if _, err := grant.Clean(m); errors.As(err, &refused) {
		return refused
	}
	return nil
}

// validate reports whether m is valid, and records a problem for field if it is not.
func (w *resolver) validate(field string, m grant.Mount) bool {
	if refused := validateMount(m); refused != nil {
		w.addProblem(field, refused.Code, "%s", refused.Message)
		return false
	}
	return true
}

// resolveTarget returns the content's target, derived from its name if necessary, and reserves it.
func (w *resolver) resolveTarget(field string, i int, c Content) string {
	field, target := field+"target", strings.TrimSpace(c.Target)
	if target == "" {
		field = strings.TrimSuffix(field, "target") + "name"
		var problem string
		if target, problem = targetFromName(c.Name); problem != "" {
			w.addProblem(field, grant.CodeInvalidTarget, "%s", problem)
			return ""
		}
	}
	if !w.validate(field, grant.Mount{Source: "s", Target: target}) {
		return ""
	}
	w.reserveTarget(field, fmt.Sprintf("contents[%d]", i), target)
	return target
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
		switch {
		case r == '/' || r == '\\' || r == utf8.RuneError || r > unicode.MaxASCII || unicode.IsControl(r):
			return "", "cannot derive a target from a name with a slash, a control character or a non-ASCII character: set a target"
		case r == '.' || r == '_' || r == '-' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z':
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

// sourceMount returns a mount with the content's kind and source, or false if its type is unknown.
func (w *resolver) sourceMount(field string, c Content) (grant.Mount, bool) {
	switch c.Type {
	case ContentGit:
		return w.gitMount(field, c), true
	case ContentNFS:
		return w.nfsMount(field, c), true
	case ContentS3:
		return w.bucketMount(field, c), true
	}
	w.addProblem(field+"type", grant.CodeUnsupportedKind, `the type must be "git", "nfs" or "s3"`)
	return grant.Mount{}, false
}

func (w *resolver) gitMount(field string, c Content) grant.Mount {
	m := grant.Mount{Kind: grant.KindGit, Source: c.URL}
	if w.required(field+"url", c.URL) {
		w.validate(field+"url", m)
	}
	if w.required(field+"revision", c.Revision) {
		w.validate(field+"revision", grant.Mount{Kind: grant.KindGit, Source: "https://h/r", Revision: c.Revision})
	}
	m.Revision = c.Revision
	return m
}

// nfsMount returns a mount of the shared claim, or of an export if the content names a server.
func (w *resolver) nfsMount(field string, c Content) grant.Mount {
	server, path := strings.TrimSpace(c.Server), strings.TrimSpace(c.Path)
	if server == "" {
		if path != "" {
			w.addProblem(field+"server", grant.CodeInvalidSource, "path requires a server: set the server, or use subPath for the shared claim")
			return grant.Mount{}
		}
		m := grant.Mount{Kind: grant.KindSharedFolder, Source: c.SubPath}
		if w.required(field+"subPath", c.SubPath) {
			w.validate(field+"subPath", m)
		}
		return m
	}
	if c.SubPath != "" {
		w.addProblem(field+"subPath", grant.CodeInvalidSource, "subPath applies only to the shared claim: with a server, put the whole path in path")
	}
	// Only an IPv6 address has colons. Without brackets, a server of "h:/a" would override the
	// path.
	host := server
	if strings.Contains(host, ":") && !strings.HasPrefix(host, "[") {
		host = "[" + host + "]"
	}
	if strings.Contains(host, "/") || validateMount(grant.Mount{Kind: grant.KindNFS, Source: host + ":/"}) != nil {
		w.addProblem(field+"server", grant.CodeInvalidSource, "the server is not a valid host: use a DNS name or an address")
		host = "h"
	}
	m := grant.Mount{Kind: grant.KindNFS, Source: host + ":" + path}
	if w.required(field+"path", path) {
		w.validate(field+"path", m)
	}
	return m
}

// bucketMount joins the bucket and the prefix. The trailing slash protects white space at the end
// of the prefix, which is significant.
func (w *resolver) bucketMount(field string, c Content) grant.Mount {
	bucket, prefix := strings.TrimSpace(c.Bucket), strings.TrimSpace(c.Prefix)
	named := w.required(field+"bucket", bucket)
	switch {
	case !named:
	case strings.Contains(bucket, "/"):
		w.addProblem(field+"bucket", grant.CodeInvalidSource, "the bucket has a slash: move the rest to prefix")
		named = false
	default:
		named = w.validate(field+"bucket", grant.Mount{Kind: grant.KindCloudStorage, Source: bucket})
	}
	if !named {
		bucket = "b"
	}
	m := grant.Mount{Kind: grant.KindCloudStorage, Source: bucket + "/" + prefix + "/"}
	if prefix != "" {
		w.validate(field+"prefix", m)
	}
	return m
}

func (w *resolver) required(field, text string) bool {
	if strings.TrimSpace(text) != "" {
		return true
	}
	w.addProblem(field, grant.CodeInvalidSource, "the field is required for this content type")
	return false
}

// checkUnusedFields reports fields that are set but do not apply to the content's type.
func (w *resolver) checkUnusedFields(field string, c Content) {
	for _, f := range []struct {
		of         ContentType
		name, text string
	}{
		{ContentGit, "url", c.URL},
		{ContentGit, "revision", c.Revision},
		{ContentNFS, "server", c.Server},
		{ContentNFS, "path", c.Path},
		{ContentNFS, "subPath", c.SubPath},
		{ContentS3, "bucket", c.Bucket},
		{ContentS3, "prefix", c.Prefix},
	} {
		if f.of != c.Type && f.text != "" {
			w.addProblem(field+f.name, grant.CodeInvalidGrant, "the field does not apply to type %q: remove it, or correct the type", c.Type)
		}
	}
}
