package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// expectation is what a command that waits has asked for, and judges the answer by. Where
// it names targets, what is said of others is no concern of its: somebody else's
// folder that is held would otherwise fail whoever grants beside it.
type expectation struct {
	request client.Request
	timeout time.Duration
	// mounted are targets that are to be mounted, gone those that are not to be there
	// any more. Without either the set is what is wanted: all of it, and nothing else.
	mounted, revoked []string
	// revokesOnFailure: whoever asked takes back what has failed.
	revokesOnFailure bool
}

// targets are those that the command is about, none where that is the whole set.
func (w expectation) targets() []string { return slices.Concat(w.mounted, w.revoked) }

// revokesOnly tells whether the command only takes away.
func (w expectation) revokesOnly() bool {
	set := grant.Decode(w.request.Annotation)
	return len(w.revoked) > 0 || len(w.mounted) == 0 && set.Invalid == nil && len(set.Mounts)+len(set.Refused) == 0
}

// mismatch is one thing that is not as it is wanted. Code is empty where the answer does
// not say it, but shows it.
type mismatch struct {
	key  string
	code grant.Code
	text string
}

// mismatches compares an answer with what is wanted. The state that it sums itself up to
// is not relied on: anything that may patch the Pod can write one.
func (w expectation) mismatches(st grant.Status) []mismatch {
	mine := w.targets()
	var found []mismatch
	for _, t := range targetSummaries(grant.Decode(w.request.Annotation), &st) {
		if len(mine) > 0 && t.Target != grant.WholeSet && !slices.Contains(mine, t.Target) {
			continue
		}
		asked, mounted := t.Kind != nil && !slices.Contains(w.revoked, t.Target), t.State == targetMounted
		switch {
		case asked && mounted && (t.Code == "" || slices.Contains(w.mounted, t.Target)): // what is held is the mount before
		case t.Code != "":
			found = append(found, mismatch{t.Target, grant.Code(t.Code), t.Code})
		case asked && !truncated(st):
			found = append(found, mismatch{key: t.Target, text: "not among what is mounted"})
		case !asked && mounted:
			found = append(found, mismatch{key: t.Target, text: "still mounted"})
		}
	}
	return found
}

// truncated tells whether an answer had no room for all that is mounted: it says so
// in a message of the whole set that has not failed.
func truncated(st grant.Status) bool {
	_, failed := st.Failed[grant.WholeSet]
	return st.Messages[grant.WholeSet] != "" && !failed
}

// checkStatus is the error of an answer by which something is not as it is wanted.
func (s *session) checkStatus(w expectation, st grant.Status) error {
	var what, hints, failed []string // failed of what this command has granted
	advise := func(text string) {
		if text != "" && !slices.Contains(hints, text) {
			hints = append(hints, text)
		}
	}
	for _, f := range w.mismatches(st) {
		what = append(what, f.key+": "+f.text)
		advise(f.remedy(st.Messages[f.key]))
		if slices.Contains(w.mounted, f.key) {
			failed = append(failed, f.key)
		}
		if strings.HasPrefix(f.key, "#") {
			advise(s.invalidTargetHint(w.request.PodRef))
		}
		if f.code == "" {
			advise("`node-mounts status " + s.podArgs(w.request.PodRef) + "` shows what is asked for and what is answered.")
		}
	}
	if len(what) == 0 {
		return nil
	}
	if len(failed) > 0 && !w.revokesOnFailure {
		advise("`node-mounts revoke " + s.podArgs(w.request.PodRef) + " " + strings.Join(failed, " ") + "` takes it back.")
	}
	return cmdline.WithHint(
		fmt.Errorf("the Pod %s/%s is %s (%s)", w.request.Namespace, w.request.Name, st.State, strings.Join(what, ", ")),
		strings.Join(hints, " "),
	)
}

// remedy is what to do about it. Where the reasons of a code have nothing in common,
// the agent's message says what to do about this one.
func (f mismatch) remedy(message string) string {
	switch f.code {
	case grant.CodeSecretRefused, grant.CodeUnsupportedKind, grant.CodeProcessUnsupported,
		grant.CodeInvalidSource, grant.CodeMountFailed, grant.CodePodUnsupported:
		if message != "" {
			return f.key + ": " + cmdline.Sanitize(strings.TrimSuffix(message, ".")) + "."
		}
	}
	return remedy(f.code)
}

// invalidTargetHint says how an entry goes that has no valid target, and so no name to revoke
// it by.
func (s *session) invalidTargetHint(pod client.PodRef) string {
	return "An entry without a valid target cannot be revoked alone: `node-mounts grant " + s.podArgs(pod) + " -f FILE --replace` writes the set anew."
}
