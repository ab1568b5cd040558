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

// wanted is what a command that waits has asked for, and judges the answer by. Where
// it names targets, what is said of others is no concern of its: somebody else's
// folder that is held would otherwise fail whoever grants beside it.
type wanted struct {
	asked   client.Asked
	timeout time.Duration
	// mounted are targets that are to be mounted, gone those that are not to be there
	// any more. Without either the set is what is wanted: all of it, and nothing else.
	mounted, gone []string
	// returns: whoever asked takes back what has failed.
	returns bool
}

// targets are those that the command is about, none where that is the whole set.
func (w wanted) targets() []string { return slices.Concat(w.mounted, w.gone) }

// takes tells whether the command only takes away.
func (w wanted) takes() bool {
	set := grant.Decode(w.asked.Annotation)
	return len(w.gone) > 0 || len(w.mounted) == 0 && set.Whole == nil && len(set.Mounts)+len(set.Refused) == 0
}

// flaw is one thing that is not as it is wanted. Code is empty where the answer does
// not say it, but shows it.
type flaw struct {
	key  string
	code grant.Code
	what string
}

// flaws compares an answer with what is wanted. The state that it sums itself up to
// is not relied on: anything that may patch the Pod can write one.
func (w wanted) flaws(st grant.Status) []flaw {
	mine := w.targets()
	var found []flaw
	for _, t := range targets(grant.Decode(w.asked.Annotation), &st) {
		if len(mine) > 0 && t.Target != grant.WholeSet && !slices.Contains(mine, t.Target) {
			continue
		}
		asked, mounted := t.Kind != nil && !slices.Contains(w.gone, t.Target), t.State == targetMounted
		switch {
		case asked && mounted && (t.Code == "" || slices.Contains(w.mounted, t.Target)): // what is held is the mount before
		case t.Code != "":
			found = append(found, flaw{t.Target, grant.Code(t.Code), t.Code})
		case asked && !shortened(st):
			found = append(found, flaw{key: t.Target, what: "not among what is mounted"})
		case !asked && mounted:
			found = append(found, flaw{key: t.Target, what: "still mounted"})
		}
	}
	return found
}

// shortened tells whether an answer had no room for all that is mounted: it says so
// in a message of the whole set that has not failed.
func shortened(st grant.Status) bool {
	_, failed := st.Failed[grant.WholeSet]
	return st.Messages[grant.WholeSet] != "" && !failed
}

// verdict is the error of an answer by which something is not as it is wanted.
func (s *session) verdict(w wanted, st grant.Status) error {
	var what, hints, failed []string // failed of what this command has granted
	advise := func(text string) {
		if text != "" && !slices.Contains(hints, text) {
			hints = append(hints, text)
		}
	}
	for _, f := range w.flaws(st) {
		what = append(what, f.key+": "+f.what)
		advise(f.remedy(st.Messages[f.key]))
		if slices.Contains(w.mounted, f.key) {
			failed = append(failed, f.key)
		}
		if strings.HasPrefix(f.key, "#") {
			advise(s.nameless(w.asked.Pod))
		}
		if f.code == "" {
			advise("`node-mounts status " + s.mine(w.asked.Pod) + "` shows what is asked for and what is answered.")
		}
	}
	if len(what) == 0 {
		return nil
	}
	if len(failed) > 0 && !w.returns {
		advise("`node-mounts revoke " + s.mine(w.asked.Pod) + " " + strings.Join(failed, " ") + "` takes it back.")
	}
	return cmdline.With(
		fmt.Errorf("the Pod %s/%s is %s (%s)", w.asked.Namespace, w.asked.Name, st.State, strings.Join(what, ", ")),
		strings.Join(hints, " "),
	)
}

// remedy is what to do about it. Where the reasons of a code have nothing in common,
// the agent's message says what to do about this one.
func (f flaw) remedy(message string) string {
	switch f.code {
	case grant.CodeSecretRefused, grant.CodeUnsupportedKind, grant.CodeProcessUnsupported,
		grant.CodeInvalidSource, grant.CodeMountFailed, grant.CodePodUnsupported:
		if message != "" {
			return f.key + ": " + cmdline.Plain(strings.TrimSuffix(message, ".")) + "."
		}
	}
	return remedy(f.code)
}

// nameless says how an entry goes that has no valid target, and so no name to revoke
// it by.
func (s *session) nameless(pod client.Pod) string {
	return "An entry without a valid target cannot be revoked alone: `node-mounts grant " + s.mine(pod) + " -f FILE --replace` writes the set anew."
}
