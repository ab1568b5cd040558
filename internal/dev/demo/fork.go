package demo

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// attempt is a fork, and what its Pod writes. That Pod has the fork's name, and its ID as a UID.
type attempt struct{ name, id, plan string }

func (a attempt) ref() string { return a.name + "@" + a.id }

// stepFork continues stepRewind. It changes two forks of the workspace, and gives the workspace the files of one.
func (n *node) stepFork(ctx context.Context, s *Step) error {
	if problem := overlay.Problem(); problem != "" {
		s.Skipped = problem + " (in the demo, that is this machine)"
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	parent := n.inStore(workspaceRef)
	if _, err := awaitRelease(ctx, parent); err != nil {
		return err
	}
	winner := attempt{name: "fork-a", id: "b3a1d8c2-7e44-4f0b-8a5d-1c9e2f6b0d37", plan: "plan A"}
	loser := attempt{name: "fork-b", id: "0d6e9b57-41c3-4a8e-b2f1-83c7a5e4d916", plan: "plan B"}
	for _, a := range []attempt{winner, loser} {
		if err := n.tryInFork(ctx, s, a); err != nil {
			return err
		}
	}
	return n.withWorkspace(ctx, s, workspaceRef, "thursday", "c8f2a6d1-0b93-47e5-9d14-6a7e3f5b2c80", func(box *sandbox) {
		names, err := box.ReadDir(sandboxPath("work"))
		s.add("the forks have not changed it", strings.Join(names, ", "), err == nil && slices.Equal(names, []string{"notes.txt"}))
		head, err := parent.RequestPromotion(ctx, n.inStore(winner.ref()))
		if err == nil {
			_, err = n.awaitRewind(ctx, box, head)
		}
		s.try("promoting "+winner.name, err, nil)
		got, err := box.ReadFile(sandboxPath("work/plan.txt"))
		s.add("it reads work/plan.txt", string(got), err == nil && string(got) == winner.plan)
	})
}

// tryInFork forks the workspace, writes a plan in a Pod of its own, and shows what the fork has saved.
func (n *node) tryInFork(ctx context.Context, s *Step, a attempt) error {
	fork := n.inStore(a.ref())
	if err := fork.CreateFork(ctx, n.inStore(workspaceRef)); err != nil {
		return err
	}
	err := n.withWorkspace(ctx, s, a.ref(), a.name, a.id, func(box *sandbox) {
		got, err := box.ReadFile(sandboxPath("work/notes.txt"))
		s.add("it reads its parent's work/notes.txt", string(got), err == nil && string(got) == notesText)
		s.try(fmt.Sprintf("writing %q to work/plan.txt", a.plan), box.WriteFile(sandboxPath("work/plan.txt"), []byte(a.plan), 0o644), nil)
	})
	if err != nil {
		return err
	}
	if _, err := awaitRelease(ctx, fork); err != nil {
		return err
	}
	changes, err := n.diffFork(ctx, a.ref())
	if err != nil {
		return fmt.Errorf("comparing the fork with its start: %w", err)
	}
	s.add("its diff since it was forked", changes, changes == "A plan.txt")
	return nil
}

// diffFork does what the controller does for `node-mounts diff`.
func (n *node) diffFork(ctx context.Context, ref string) (string, error) {
	opened, err := checkpoints.Open(ctx, checkpoints.Ref{Series: n.inStore(ref).Series()})
	if err != nil {
		return "", err
	}
	defer opened.Close()
	files, err := view.Open(ctx, opened.Content)
	if err != nil {
		return "", err
	}
	start, err := view.OpenLower(ctx, opened.Content, opened.Head.Base)
	if err != nil {
		return "", err
	}
	var changes []string
	_, err = diff.Changes(ctx, start, files, diff.WithoutIgnored, func(c view.Change) error {
		changes = append(changes, fmt.Sprintf("%s %s", c.Type, c.Path))
		return nil
	})
	return strings.Join(changes, ", "), err
}
