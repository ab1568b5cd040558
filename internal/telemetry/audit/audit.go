// Package audit writes the audit trail: one structured log line for each mount,
// unmount, refusal and discard. docs/reference/security.md documents the fields, which are a contract.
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
	// Discard records that a writable copy was deleted, on request or with its Pod, or a workspace's recovered changes.
	Discard Action = "discard"
	// Adopt records an existing mount that the agent found at startup, so that its own log is
	// complete.
	Adopt Action = "adopt"
	// These record what a node does with a workspace. Record.Digest names the save.
	OpenWorkspace    Action = "open-workspace"
	SaveWorkspace    Action = "save-workspace"
	ReleaseWorkspace Action = "release-workspace"
	// RewindWorkspace records a rewind. In the line of a node, Record.Digest names the content that the workspace has got.
	RewindWorkspace Action = "rewind-workspace"
	// DropHistory records a drop. Record.Checkpoint is the oldest that stays.
	DropHistory Action = "drop-history"
	// StoreSnapshot records a MountSnapshot, which Record.Mount.Snapshot names.
	StoreSnapshot Action = "store-snapshot"
	// These record the creation or growth of a Workspace, and a resume that lost changes.
	PrepareWorkspace  Action = "prepare-workspace"
	TakeOverWorkspace Action = "take-over-workspace"
	// ReplaceStore records that a workspace continues in a store that has replaced another.
	ReplaceStore Action = "replace-store"
	// ExpireWorkspace records the deletion of a Workspace whose idle TTL has ended.
	ExpireWorkspace Action = "expire-workspace"
	// These record what happens to the data of a Workspace or a MountSnapshot once that is deleted. AllowAdoption gives it
	// to a later namespace of the same name.
	RetainData    Action = "retain-data"
	AdoptData     Action = "adopt-data"
	PurgeData     Action = "purge-data"
	AllowAdoption Action = "allow-adoption"
	// Export records the start of any read of a snapshot or a workspace through the workspace controller.
	Export Action = "export"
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
	// Copy is the ID of a writable copy.
	Copy string
	// Policy and User are those of the object, in the lines of the controllers.
	Policy, User string
	// Content is the format that an export asks for, and Path its file or directory.
	Content, Path string
	// Checkpoint is the number of the checkpoint concerned, and Since that of the one it is compared with. Each is nil
	// if there is none, and 0 for what the workspace has started from.
	Checkpoint, Since *int64
	// From is the workspace that Checkpoint belongs to, if that is another one: the origin of a fork, or a promoted fork.
	From string
	// Reason is one of v1alpha1's, in the lines of the controllers.
	Reason string
	// Request is the number of a rewind or a drop of history.
	Request int64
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
	optional := []struct{ key, value string }{
		{"snapshot", r.Mount.Snapshot},
		{"workspace", r.Mount.Workspace},
		{"from", r.From},
		{"user_id", r.Mount.User},
		{"copy", r.Copy},
		{"content", r.Content},
		{"path", r.Path},
		{"holder", r.Holder},
		{"digest", r.Digest},
		{"code", string(r.Code)},
		{"reason", r.Reason},
	}
	for _, field := range optional {
		if field.value != "" {
			line.Add(field.key, field.value)
		}
	}
	if r.Checkpoint != nil {
		line.Add("checkpoint", *r.Checkpoint)
	}
	if r.Since != nil {
		line.Add("since", *r.Since)
	}
	if r.Request != 0 {
		line.Add("request", r.Request)
	}
	if r.Policy != "" {
		line.Add("policy", r.Policy, "user", r.User)
	}
	if !r.MountedAt.IsZero() {
		line.Add("mounted_at", r.MountedAt.UTC())
	}
	_ = log.Handler().Handle(context.Background(), line) // there is nowhere to report a logging failure
}

// RedactSource returns a validated source in a form that is safe to log. A URL with a password is
// also a valid path, so it is redacted if it was granted under a kind that expects a path. The
// query of a presigned URL is redacted too.
func RedactSource(kind grant.Kind, source string) string {
	first, _, _ := strings.Cut(source, "/")
	mayStartWithHost := kind == grant.KindGit || kind == grant.KindNFS || kind == grant.KindImage
	if !mayStartWithHost && strings.Contains(first, ":") {
		return "(redacted)"
	}
	if path, _, presigned := strings.Cut(source, "?"); presigned {
		return path + "?(redacted)"
	}
	return source
}
