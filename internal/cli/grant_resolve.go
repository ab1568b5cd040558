package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// Users may write a branch or tag for a commit, and a snapshot's name for its NAME@UID and its base.
// Such a mount is validated with placeholders first, so that no lookup sees invalid input.

func hasRevisionName(m grant.Mount) bool { return m.Revision != "" && !isCommitID(m.Revision) }

func hasSnapshotName(m grant.Mount) bool {
	return m.Snapshot != "" && !strings.Contains(m.Snapshot, "@")
}

// withPlaceholders returns written with valid values in the fields that resolveNames sets, and with
// the mode cow if no other is possible.
func withPlaceholders(written grant.Mount) grant.Mount {
	m, commit := written, strings.Repeat("0", commitIDLength)
	if m.Snapshot != "" || m.Kind == grant.KindEmpty {
		m.Mode = cmp.Or(m.Mode, grant.CopyOnWrite)
	}
	if hasSnapshotName(m) {
		m.Snapshot, m.Kind = m.Snapshot+"@0", cmp.Or(m.Kind, grant.KindGit)
		if m.Kind == grant.KindGit {
			m.Source, m.Revision = cmp.Or(m.Source, "https://host/path"), cmp.Or(m.Revision, commit)
		}
		if isImage(m) {
			m.Source = cmp.Or(m.Source, "image")
		}
	}
	if m.Kind == grant.KindGit && written.Source != "" && hasRevisionName(m) {
		m.Revision = commit
	}
	return m
}

// withoutPlaceholders puts the written values back into a mount that has passed grant.Clean.
func withoutPlaceholders(m, written grant.Mount) grant.Mount {
	if m.Kind == grant.KindGit {
		m.Revision = written.Revision
	}
	if hasSnapshotName(written) {
		m.Snapshot = written.Snapshot
		if written.Source == "" {
			m.Kind, m.Source = written.Kind, ""
		}
	}
	return m
}

// resolveNames replaces the names of branches, tags and snapshots in mounts.
func (g *grantOptions) resolveNames(ctx context.Context, errOut io.Writer, s *session, pod client.PodRef, mounts []grant.Mount) error {
	resolved := map[grant.Base]revision{} // so that all mounts of one branch get the same commit
	for i, m := range mounts {
		var err error
		if named := (grant.Base{Source: m.Source, Revision: m.Revision}); m.Kind == grant.KindGit && hasRevisionName(m) {
			if resolved[named].commit == "" {
				if resolved[named], err = resolveRevision(ctx, m.Source, m.Revision); err != nil {
					return err
				}
			}
			m.Revision = resolved[named].commit
			if isCopyOnWrite(m) && m.Snapshot == "" {
				m.Branch = cmp.Or(m.Branch, resolved[named].branch)
			}
			fmt.Fprintf(errOut, "%s: %s is the commit %s\n", m.Target, named.Revision, m.Revision)
		}
		if hasSnapshotName(m) {
			if m, err = g.resolveSnapshot(ctx, errOut, s, pod, m); err != nil {
				return err
			}
		}
		mounts[i] = m
	}
	return nil
}

// resolveSnapshot pins the snapshot that m names. If the target already starts from a snapshot of
// that name, it keeps that one, which may have been deleted or recreated since.
func (g *grantOptions) resolveSnapshot(ctx context.Context, errOut io.Writer, s *session, pod client.PodRef, m grant.Mount) (grant.Mount, error) {
	req, err := s.grants.CurrentRequest(ctx, pod)
	if err != nil && !errors.Is(err, client.ErrNoGrant) {
		return m, err
	}
	if old, _ := client.CopyOnWriteMount(req.Annotation, m.Target); !g.reset && strings.HasPrefix(old.Snapshot, m.Snapshot+"@") {
		if m.Kind = cmp.Or(m.Kind, old.Kind); m.Kind == old.Kind {
			m.Source, m.Revision = cmp.Or(m.Source, old.Source), cmp.Or(m.Revision, old.Revision)
		}
		if m.Base().SameContent(old.Base()) {
			m.Snapshot = old.Snapshot
			return m, nil
		}
	}
	progress := newProgressBar(errOut, "snapshot", m.Snapshot)
	defer progress.clear()
	fork, err := s.snapshots().Fork(ctx, pod.Namespace, m.Snapshot, m, progress.showBytes)
	return fork, s.explainSnapshotError(ctx, m.Snapshot, err)
}
