package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// expectation is the outcome that a command waits for. If it names targets, all others are ignored,
// so that another user's held mount does not fail an unrelated grant.
type expectation struct {
	bindings []v1alpha1.MountBinding // which the controller must accept first
	request  client.Request          // the zero value stands for the grant that the Pod then has
	// mounted lists the targets that must be mounted, and revoked those that must not be. If both
	// are empty, the status must match the whole grant.
	mounted, revoked []string
	// reset lists the targets whose changes the command discards.
	reset []string
	// revokesOnFailure is set if the command revokes failed mounts itself, so no hint needs to
	// suggest it.
	revokesOnFailure bool
}

// targets returns the targets that the command concerns, or none for the whole grant.
func (w expectation) targets() []string { return slices.Concat(w.mounted, w.revoked) }

// revokesOnly reports whether the command adds no mounts.
func (w expectation) revokesOnly() bool {
	if len(w.revoked) > 0 {
		return true
	}
	set := grant.Decode(w.request.Annotation)
	isEmpty := set.Invalid == nil && len(set.Mounts)+len(set.Refused) == 0
	return len(w.mounted) == 0 && isEmpty
}

// grantSet returns the entries of the request, or the zero value if there is no request yet.
func (w expectation) grantSet() grant.Set {
	if w.request.Annotation == "" {
		return grant.Set{}
	}
	return grant.Decode(w.request.Annotation)
}

// mismatch is one difference between the status and the expectation. code is empty if the status
// reports no failure for the target.
type mismatch struct {
	key  string
	code grant.Code
	text string
}

// mismatches compares a status with the expectation. It does not trust the overall state, because
// any client that can patch the Pod can write one.
func (w expectation) mismatches(st grant.Status) []mismatch {
	targets := w.targets()
	var found []mismatch
	for _, t := range targetSummaries(grant.Decode(w.request.Annotation), &st) {
		if len(targets) > 0 && t.Target != grant.WholeSet && !slices.Contains(targets, t.Target) {
			continue
		}
		desired := t.Kind != "" && !slices.Contains(w.revoked, t.Target)
		mounted := t.State == targetMounted
		// If this command has mounted the target, a code such as HELD refers to the previous mount.
		isHealthy := t.Code == "" || slices.Contains(w.mounted, t.Target)
		switch {
		case desired && mounted && isHealthy:
		case t.Code != "":
			found = append(found, mismatch{t.Target, grant.Code(t.Code), t.Code})
		case desired && !truncated(st):
			found = append(found, mismatch{key: t.Target, text: "not mounted"})
		case !desired && mounted:
			found = append(found, mismatch{key: t.Target, text: "still mounted"})
		}
	}
	return found
}

// truncated reports whether the status omits mounted targets for lack of space. The agent marks
// that with a message for grant.WholeSet that has no failure code.
func truncated(st grant.Status) bool {
	_, failed := st.Failed[grant.WholeSet]
	return st.Messages[grant.WholeSet] != "" && !failed
}

// checkStatus returns an error with hints if the status does not meet w.
func (o *operation) checkStatus(w expectation, st grant.Status) error {
	var what, hints, failed []string // failed lists the targets that this command granted
	addHint := func(text string) {
		if text != "" && !slices.Contains(hints, text) {
			hints = append(hints, text)
		}
	}
	for _, f := range w.mismatches(st) {
		what = append(what, f.key+": "+f.text)
		addHint(f.remedy(st.Messages[f.key]))
		if slices.Contains(w.mounted, f.key) {
			failed = append(failed, f.key)
		}
		if isIndex(f.key) {
			addHint(o.clearHint())
		}
		if f.code == "" {
			addHint(o.statusCommand() + " shows the grant and its status.")
		}
	}
	if len(what) == 0 {
		return nil
	}
	if len(failed) > 0 && !w.revokesOnFailure {
		addHint("`node-mounts revoke " + o.podArgs(o.ref) + " " + strings.Join(failed, " ") + "` removes the failed grant.")
	}
	return cmdline.WithHint(
		fmt.Errorf("the Pod %s/%s is %s (%s)", o.ref.Namespace, o.ref.Name, st.State, strings.Join(what, ", ")),
		strings.Join(hints, " "),
	)
}

// remedy returns advice for the mismatch. For codes with many unrelated causes, the agent's message
// is more useful than the code's general remedy.
func (f mismatch) remedy(message string) string {
	switch f.code {
	case grant.CodeSecretRefused, grant.CodeUnsupportedKind, grant.CodeProcessUnsupported,
		grant.CodeInvalidSource, grant.CodeMountFailed, grant.CodePodUnsupported, grant.CodeSnapshotRefused, grant.CodeLimitExceeded, grant.CodeWorkspaceRefused:
		if message != "" {
			return f.key + ": " + cmdline.Sanitize(strings.TrimSuffix(message, ".")) + "."
		}
	case grant.CodeVolumeRefused, grant.CodePullFailed, grant.CodeHolderFailed:
		if message != "" {
			return f.key + ": " + cmdline.Sanitize(strings.TrimSuffix(message, ".")) + ". " + holderHint(f.code)
		}
	}
	return remedy(f.code)
}
