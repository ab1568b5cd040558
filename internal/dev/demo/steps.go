package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
)

// sandboxPath returns the path of name below the sandbox's mount directory.
func sandboxPath(name string) string { return path.Join(simnode.DefaultMountPath, name) }

// runSteps runs all steps. It returns an error only if the demo itself breaks; wrong behavior of
// the product is recorded as a failed check.
func (n *node) runSteps(ctx context.Context, text *printer, report *Report) error {
	if err := n.createDataset(); err != nil {
		return err
	}
	for i, s := range []struct {
		title string
		run   func(context.Context, *Step) error
	}{
		{"Grant a home folder (rw, created on first use) and a dataset (ro, noexec)", n.stepGrant},
		{"Change the grant: make the home folder read-only and revoke the dataset", n.stepChange},
		{"Grant one valid mount and three invalid ones", n.stepRefuse},
		{"Grant a folder on a user's laptop, through a relay", n.stepShare},
		{"Grant a writable copy of the dataset, and an empty one", n.stepCopy},
		{"Work in a workspace, delete its Pod, and continue in another", n.stepWorkspace},
		{"Delete a file of the workspace, and rewind", n.stepRewind},
		{"Try two ideas in forks of the workspace, and promote the winner", n.stepFork},
		{"Revoke everything", n.stepRevoke},
		{"Delete the Pod", n.stepDelete},
	} {
		if err := ctx.Err(); err != nil {
			return err
		}
		text.title(i+1, s.title)
		if text.err != nil {
			return text.err
		}
		step := Step{Title: s.title, Checks: []Check{}}
		err := s.run(ctx, &step)
		report.Steps = append(report.Steps, step)
		if err != nil {
			return fmt.Errorf("%s: %w", strings.ToLower(s.title), err)
		}
		text.step(step)
	}
	return nil
}

func (n *node) stepGrant(ctx context.Context, s *Step) error {
	if _, err := n.grant(ctx, s, "ada", home, data); err != nil {
		return err
	}
	s.add("the status", s.State, s.State == "ready")
	if err := n.list(s); err != nil {
		return err
	}
	text := []byte("hello from the sandbox\n")
	s.try("writing ada/notes.txt", n.sandbox.WriteFile(sandboxPath("ada/notes.txt"), text, 0o644), nil)
	b, err := os.ReadFile(filepath.Join(n.sim.SharedVolume, home.Source, "notes.txt"))
	s.add("the same bytes on the shared volume", fmt.Sprintf("%q", b), err == nil && string(b) == string(text))
	_, err = n.sandbox.ReadFile(sandboxPath("mnist/README"))
	s.try("reading mnist/README", err, nil)
	s.try("writing mnist/README", n.sandbox.WriteFile(sandboxPath("mnist/README"), text, 0o644), unix.EROFS)
	_, _, err = n.sandbox.Exec(sandboxPath("mnist/tool"))
	s.try("running mnist/tool", err, unix.EACCES)
	s.try("creating a directory next to the mounts", n.sandbox.Mkdir(sandboxPath("mine"), 0o755), unix.EROFS, unix.EACCES)
	return nil
}

func (n *node) stepChange(ctx context.Context, s *Step) error {
	readOnly := home
	readOnly.Mode = grant.ReadOnly
	if _, err := n.grant(ctx, s, "", readOnly); err != nil {
		return err
	}
	if err := n.list(s); err != nil {
		return err
	}
	b, err := n.sandbox.ReadFile(sandboxPath("ada/notes.txt"))
	s.add("reading ada/notes.txt", strings.TrimSpace(string(b)), err == nil && len(b) > 0)
	s.try("writing ada/notes.txt", n.sandbox.WriteFile(sandboxPath("ada/notes.txt"), nil, 0o644), unix.EROFS)
	_, err = n.sandbox.Stat(sandboxPath("mnist"))
	s.try("looking for mnist", err, unix.ENOENT)
	return nil
}

func (n *node) stepRefuse(ctx context.Context, s *Step) error {
	if err := os.Symlink("/etc", filepath.Join(n.sim.SharedVolume, escape.Source)); err != nil {
		return err
	}
	bucket := grant.Mount{Kind: grant.KindBucket, Source: "my-bucket", Target: "bucket", Mode: grant.ReadOnly, Secret: "s3-session"}
	st, err := n.grant(ctx, s, "", home, escape, missing, bucket)
	if err != nil {
		return err
	}
	s.add("the valid one is mounted", strings.Join(st.Mounted, " "), slices.Equal(st.Mounted, []string{"ada"}))
	for _, want := range []struct {
		target string
		code   grant.Code
	}{
		{"escape", grant.CodeInvalidSource}, {"none", grant.CodeMountFailed}, {"bucket", grant.CodeProcessUnsupported},
	} {
		s.add(want.target, fmt.Sprintf("%s: %s", st.Failed[want.target], st.Messages[want.target]), st.Failed[want.target] == want.code)
	}
	return n.list(s)
}

func (n *node) stepRevoke(ctx context.Context, s *Step) error {
	st, err := n.grant(ctx, s, "")
	if err != nil {
		return err
	}
	names, err := n.sandbox.ReadDir(simnode.DefaultMountPath)
	s.add("mounts in the sandbox", fmt.Sprint(len(names)), err == nil && len(names) == 0)
	b, err := os.ReadFile(filepath.Join(n.sim.SharedVolume, home.Source, "notes.txt"))
	s.add("ada/notes.txt on the shared volume", strings.TrimSpace(string(b)), err == nil && len(b) > 0)
	if len(st.Copies) == 0 { // the node has no copy-on-write
		return nil
	}
	s.add("writable copies that are kept", fmt.Sprint(len(st.Copies)), len(st.Copies) == 2)
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	req, err := n.writer.Discard(ctx, client.PodRef{Namespace: namespace, Name: podName}, st.Copies...)
	if err != nil {
		return err
	}
	_, err = n.writer.Wait(ctx, req)
	copies, _ := filepath.Glob(filepath.Join(n.overlayRoot(), "copies", podUID+".*")) // the pattern is valid
	s.add("after discarding them", fmt.Sprint(len(copies)), err == nil && len(copies) == 0)
	return nil
}

func (n *node) stepDelete(ctx context.Context, s *Step) error {
	started := time.Now()
	if err := n.deletePod(ctx, n.sandbox); err != nil {
		return err
	}
	s.add("the volume is removed", "after "+time.Since(started).Round(100*time.Microsecond).String(), true)
	for { // the agent removes the tree asynchronously
		entries, err := os.ReadDir(filepath.Join(n.sim.Root, "pods"))
		if err != nil {
			return err
		}
		if len(entries) == 0 {
			s.add("the Pod's tree is removed", "nothing is mounted for it", true)
			return nil
		}
		if err := sleep(ctx, time.Millisecond); err != nil {
			return err
		}
	}
}

// statusTimeout limits the wait for a status.
const statusTimeout = 30 * time.Second

// grant replaces the Pod's grant and waits for the status. If visible is not empty, it also waits
// until that target appears in the sandbox.
func (n *node) grant(ctx context.Context, s *Step, visible string, mounts ...grant.Mount) (grant.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	// The first call into the sandbox starts a process; keep that out of the measurement.
	if _, err := n.sandbox.Stat(simnode.DefaultMountPath); err != nil {
		return grant.Status{}, err
	}
	seen := make(chan time.Duration, 1)
	started := time.Now()
	if visible != "" {
		go n.waitVisible(ctx, visible, started, seen)
	}
	req, err := n.writer.Grant(ctx, client.PodRef{Namespace: namespace, Name: podName}, mounts...)
	if err != nil {
		return grant.Status{}, err
	}
	st, err := n.writer.Wait(ctx, req)
	if err != nil {
		return st, err
	}
	s.Ready, s.State = time.Since(started).Microseconds(), string(st.State)
	if visible != "" {
		select {
		case d := <-seen:
			s.Visible = d.Microseconds()
		case <-ctx.Done():
			return st, ctx.Err()
		}
	}
	return st, nil
}

// waitVisible polls until the target appears in the sandbox. It goes through /proc/PID/root,
// because a round trip to the sandbox's process would dominate the measurement.
func (n *node) waitVisible(ctx context.Context, name string, started time.Time, seen chan<- time.Duration) {
	inside := fmt.Sprintf("/proc/%d/root%s", n.sandbox.PID(), sandboxPath(name))
	for ctx.Err() == nil {
		if _, err := os.Stat(inside); err == nil {
			seen <- time.Since(started)
			return
		}
		runtime.Gosched()
	}
}

// list records the sandbox's mounts, with the flags from its own mount table.
func (n *node) list(s *Step) error {
	names, err := n.sandbox.ReadDir(simnode.DefaultMountPath)
	if err != nil {
		return err
	}
	mounts, err := n.sandbox.Mounts()
	if err != nil {
		return err
	}
	for _, name := range names {
		st, err := n.sandbox.Stat(sandboxPath(name))
		if err != nil {
			return err
		}
		e := Entry{Name: name, Mode: st.Mode.String(), UID: st.UID, GID: st.GID}
		for _, m := range mounts {
			if m.Point == sandboxPath(name) {
				e.Flags = m.Flags.String()
			}
		}
		s.Listing = append(s.Listing, e)
	}
	return nil
}

func (s *Step) add(what, seen string, ok bool) {
	s.Checks = append(s.Checks, Check{Name: what, Observed: seen, OK: ok})
}

// try records a check that err matches one of want, or is nil if want has no non-nil errors.
func (s *Step) try(what string, err error, want ...error) {
	want = slices.DeleteFunc(want, func(e error) bool { return e == nil })
	refusedRight := slices.ContainsFunc(want, func(e error) bool { return errors.Is(err, e) })
	switch errno := unix.Errno(0); {
	case err == nil:
		s.add(what, "done", len(want) == 0)
	case errors.As(err, &errno):
		s.add(what, "refused ("+errno.Error()+")", refusedRight)
	default:
		s.add(what, err.Error(), refusedRight)
	}
}
