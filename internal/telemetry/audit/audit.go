// Package audit writes the audit trail: one structured log line for each mount,
// unmount and refusal. docs/tasks/audit.md documents the fields, which are a contract.
package audit

import (
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
)

// Action is what happened to a mount.
type Action string

// Actions.
const (
	Mount   Action = "mount"
	Unmount Action = "unmount"
	Refuse  Action = "refuse"
	// Adopt records an existing mount that the agent found at startup, so that its own log is
	// complete.
	Adopt Action = "adopt"
	// StoreSnapshot and DeleteSnapshot record a MountSnapshot, which Record.Mount.Snapshot names.
	StoreSnapshot  Action = "store-snapshot"
	DeleteSnapshot Action = "delete-snapshot"
)

// Record is one line of the audit trail.
type Record struct {
	Action                       Action
	Node, Namespace, Pod, PodUID string
	// Mount is the grant. Its UID names the originating object. Its Source must have
	// passed grant.Clean, or be empty: an invalid URL may contain a password.
	Mount grant.Mount
	// Code is why the mount was refused, or grant.CodeHeld for an unmount of something still in use.
	Code grant.Code
	// MountedAt is when the mount was attached, and pairs it with its unmount. It is zero for a
	// refusal.
	MountedAt time.Time
	// Holder is the name of the holder Pod of a volume or an image, and Digest is "sha256:HEX" of the image.
	Holder, Digest string
	// Policy and User are those of the PodMounts or MountSnapshot, in the lines of the controllers.
	Policy, User string
}

// Log writes r to log with the message "audit". It ignores the log level, so that raising the level
// does not disable the audit trail.
func Log(log *slog.Logger, r Record) {
	line := slog.NewRecord(time.Now().UTC(), slog.LevelInfo, "audit", 0)
	line.Add("action", r.Action, "node", r.Node, "namespace", r.Namespace, "pod", r.Pod, "pod_uid", r.PodUID,
		"kind", r.Mount.Kind, "source", RedactSource(r.Mount.Kind, r.Mount.Source), "target", r.Mount.Target, "mode", r.Mount.Mode, "origin", r.Mount.UID)
	if r.Mount.Kind == grant.KindGit { // other kinds accept any text there
		line.Add("revision", r.Mount.Revision)
	}
	if r.Mount.Snapshot != "" {
		line.Add("snapshot", r.Mount.Snapshot)
	}
	if r.Policy != "" {
		line.Add("policy", r.Policy, "user", r.User)
	}
	if r.Holder != "" {
		line.Add("holder", r.Holder)
	}
	if r.Digest != "" {
		line.Add("digest", r.Digest)
	}
	if !r.MountedAt.IsZero() {
		line.Add("mounted_at", r.MountedAt.UTC())
	}
	if r.Code != "" {
		line.Add("code", r.Code)
	}
	_ = log.Handler().Handle(context.Background(), line) // there is nowhere to report a logging failure
}

// RedactSource returns a validated source in a form that is safe to log. A URL with a password is
// also a valid path, so it is redacted if it was granted under a kind that expects a path. The
// query of a presigned URL is redacted too.
func RedactSource(kind grant.Kind, source string) string {
	first, _, _ := strings.Cut(source, "/")
	if kind != grant.KindGit && kind != grant.KindNFS && kind != grant.KindImage && strings.Contains(first, ":") {
		return "(redacted)"
	}
	if path, _, presigned := strings.Cut(source, "?"); presigned {
		return path + "?(redacted)"
	}
	return source
}
