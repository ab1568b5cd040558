package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

// problems collects the failures for one status, keyed like grant.Status.Failed: by target, or by
// grant.WholeSet.
type problems map[string]problem

type problem struct {
	code    grant.Code
	message string
	// invisible is true if the target is mounted on the node but a container does not see it.
	invisible bool
}

// concernsExistingMount reports whether the problem is about a mount that was made, as opposed to a
// grant that was refused or could not be mounted.
func (p problem) concernsExistingMount() bool {
	switch p.code {
	case grant.CodeHeld, grant.CodeMountDead, grant.CodeNotWritable:
		return true
	default:
		return p.invisible
	}
}

func (p problems) has(key string) bool {
	_, ok := p[key]
	return ok
}

// add records a problem, unless the key already has one.
func (p problems) add(key string, code grant.Code, message string) {
	if !p.has(key) {
		p[key] = problem{code: code, message: message}
	}
}

// addInvisible records that a container does not see the mount at target.
func (p problems) addInvisible(target string, code grant.Code, message string) {
	p.add(target, code, message)
	entry := p[target]
	entry.invisible = true
	p[target] = entry
}

func (p problems) anyInvisible() bool {
	for _, entry := range p {
		if entry.invisible {
			return true
		}
	}
	return false
}

// addRefusals records the refusal of the whole set, which may be nil, and those of its entries.
func (p problems) addRefusals(set *grant.Refusal, entries []grant.Refusal) {
	if set != nil {
		p.add(grant.WholeSet, set.Code, set.Message)
	}
	for _, r := range entries {
		p.add(r.Key, r.Code, r.Message)
	}
}

// unmountFailedReason completes the sentence "the mount was revoked, but ...".
const unmountFailedReason = "the unmount failed: the agent keeps retrying"

// addHeld records the revoked mounts that the Pod can still access.
func (p problems) addHeld(s *podState) {
	for _, h := range accessible(s.held.mounts) {
		if !h.IsRegranted(s.mounts.get(h.Target).entry) {
			p.add(h.Target, grant.CodeHeld, "revoked, but "+h.Reason)
		}
	}
	for _, m := range s.mounts.filter((*mountState).isRevoked) {
		p.add(m.target, grant.CodeHeld, "revoked, but "+unmountFailedReason)
	}
}

// buildStatus returns the status for the set with this hash.
func (s *podState) buildStatus(hash string, found problems) grant.Status {
	st := grant.Status{Hash: hash, Mounted: []string{}, Failed: map[string]grant.Code{}, Messages: map[string]string{}}
	for _, m := range s.mounts.attached() {
		if found[m.target].invisible {
			continue
		}
		st.Mounted = append(st.Mounted, m.target)
		if note := statusNote(m.entry); note != "" {
			st.Messages[m.target] = note
		}
	}
	slices.Sort(st.Mounted)
	anySuccess := len(st.Mounted) > 0
	for key, p := range found {
		st.Failed[key], st.Messages[key] = p.code, p.message
		if p.code == grant.CodeHeld {
			anySuccess = true // a held mount was mounted successfully
		}
	}
	switch {
	case len(found) == 0:
		st.State = grant.StateReady
	case found.has(grant.WholeSet) || !anySuccess:
		st.State = grant.StateFailed
	default:
		st.State = grant.StateDegraded
	}
	return st
}

// statusNote returns the message that the status has for an attached mount, or "". It mentions
// remounts, because one can happen before any status has reported the failure that caused it.
func statusNote(e journal.Entry) string {
	if e.Remounts == 0 {
		return e.Record.Note
	}
	note := fmt.Sprintf("%s; remounts: %d; last failure: %s", e.Record.Note, e.Remounts, e.LastFailure)
	return strings.TrimPrefix(note, "; ")
}

// keepsContainers reports whether st should keep the container IDs of old, the previous status for
// the same set. Readers compare those IDs with the Pod's to detect a status from before a reboot.
func keepsContainers(old, st grant.Status) bool {
	if old.Containers == nil {
		return false
	}
	// While no container runs, a stale status must stay stale: the node may be shutting down.
	// A failure is kept current, because it may be the reason why the container exits.
	staysStale := slices.Contains(st.Containers, grant.NoContainer) && len(st.Failed) == 0
	return !old.IsStale(st.Containers) || staysStale
}

// writeStatus writes st to the Pod's ready annotation, unless that already has the same value, or a cut-off is
// about to change it.
func (r *reconciler) writeStatus(ctx context.Context, st grant.Status) error {
	st.Copies = r.listCopies()
	r.updateViewWithStatus(st)
	if r.awaitsCutOff {
		return nil // the next search for held mounts is already scheduled
	}
	old, reported := statusFor(r.pod.Ready, st.Hash)
	if len(st.Mounted) > 0 {
		st.Containers = r.pod.Containers
		if reported && keepsContainers(old, st) {
			st.Containers = old.Containers
		}
	}
	value := st.Encode()
	if r.pod.Ready != nil && *r.pod.Ready == value {
		return nil
	}
	err := r.cfg.API.WriteStatus(ctx, r.pod, &value)
	switch {
	case errors.Is(err, ErrPodNotFound):
		return nil // the deletion event triggers the release
	case err != nil:
		return err
	}
	request := &r.state.request
	request.statusVersion = r.pod.ResourceVersion
	old.Containers = st.Containers
	onlyContainersChanged := reported && old.Encode() == value
	if onlyContainersChanged {
		return nil
	}
	r.emitStatusEvent(st)
	for _, code := range st.Failed {
		r.cfg.Metrics.Failed(code)
	}
	grantsAreReady := st.State == grant.StateReady && st.Hash != ""
	if grantsAreReady && !request.measured {
		r.cfg.Metrics.Ready(r.cfg.Clock.Since(request.since))
	}
	r.log.Info("wrote status", "hash", st.Hash, "state", st.State, "mounted", len(st.Mounted), "failed", st.Failed)
	return nil
}

// removeStatus removes the Pod's ready annotation.
func (r *reconciler) removeStatus(ctx context.Context) error {
	if r.pod.Ready == nil {
		return nil
	}
	if err := r.cfg.API.WriteStatus(ctx, r.pod, nil); err != nil && !errors.Is(err, ErrPodNotFound) {
		return err
	}
	return nil
}

// statusFor decodes the ready annotation, and reports whether it is a status for this hash.
func statusFor(ready *string, hash string) (st grant.Status, ok bool) {
	if ready == nil {
		return st, false
	}
	st, err := grant.DecodeStatus(*ready)
	return st, err == nil && st.Hash == hash
}
