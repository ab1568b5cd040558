package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt/pivot"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/plan"
)

// This file moves containers into the mount at rootfs.Target, and out of it. Their mount tables show where they are, so a
// restart of the agent or of a container needs no special case. Under gVisor the launcher pivots, and follows the status
// file.

const (
	// pivotTimeout limits one run of the helper, which usually takes some tens of milliseconds.
	pivotTimeout = 10 * time.Second
	// pivotBackoff is the time between two attempts to move a container into the same root.
	pivotBackoff = 10 * time.Second
)

// rootState is what the agent remembers about a Pod's root. It is not in the journal, so a restart resets it.
type rootState struct {
	// resizing is the root's previous mount while that is replaced by one with another size, or nil.
	resizing *journal.Entry
	// leaveErr is the result of the last attempt to move the containers out.
	leaveErr error
	// failedEnter is the last failure to move one in.
	failedEnter failedEnter
}

type failedEnter struct {
	rootID  string
	retryAt time.Time
	err     error
}

// attachedRoot returns the mount that can be the root, or nil.
func (r *reconciler) attachedRoot() *mountState {
	for _, m := range r.state.mounts.attached() {
		if canBeRoot(m.entry) {
			return m
		}
	}
	return nil
}

// rootID returns statusfile.Status.Root. The kernel reuses no device number while a container is in that filesystem.
func (r *reconciler) rootID() string {
	entry := r.state.root.resizing
	if m := r.attachedRoot(); m != nil {
		entry = &m.entry
	}
	if entry == nil {
		return ""
	}
	return fmt.Sprint(entry.Record.Dev, " ", entry.Record.Flags)
}

// trackResize updates rootState.resizing. The next mount shows the same filesystem, so containers stay in it. A pivot would
// leave the working directories of their processes in a root without its volumes.
func (r *reconciler) trackResize() {
	current := r.resizableRoot()
	r.state.root.resizing = nil
	getsMounts := r.pod.Grant != nil && !r.pod.Terminating && !r.pod.Finished
	if current == nil || !getsMounts || len(r.rootContainers()) == 0 {
		return
	}
	for _, want := range plan.Build(grant.Decode(*r.pod.Grant), r.cfg.Policy.ForPod(r.pod)).Mounts {
		resized := current.Identity
		resized.Size = want.Identity().Size
		if want.Target() == rootfs.Target && want.Identity() == resized && resized != current.Identity {
			r.state.root.resizing = current
		}
	}
}

// resizableRoot returns the working mount that the containers may be in, or nil.
func (r *reconciler) resizableRoot() *journal.Entry {
	if m := r.attachedRoot(); m != nil {
		if m.isDead() {
			return nil
		}
		return new(m.entry)
	}
	// If the previous agent has stopped between the two mounts of a resize, its journal lists the first one as held.
	if isFirstReconcile := r.state.lastReconcile == 0; isFirstReconcile {
		for _, h := range accessible(r.state.held.mounts) {
			if canBeRoot(h.Entry) && h.Entry.Record != nil {
				return &h.Entry
			}
		}
	}
	return r.state.root.resizing
}

// awaitsRootContainer reports whether m is meant to be a container's root, and has not been verified there yet.
func (r *reconciler) awaitsRootContainer(m *mountState) bool {
	return m.target == rootfs.Target && !m.entry.Verified && len(r.rootContainers()) > 0
}

func (r *reconciler) rootContainers() []plan.VolumeMount {
	return slices.DeleteFunc(slices.Clone(r.pod.VolumeMounts), func(c plan.VolumeMount) bool { return !c.TakesRoot })
}

// canBeRoot reports whether a mount includes an init layer.
func canBeRoot(e journal.Entry) bool {
	isOfImage := e.Holder.Digest != ""
	return e.Target == rootfs.Target && isOfImage && e.Identity.IsCopy()
}

// checkRoot moves a container into m unless it is there already. It returns why that has failed, or no code.
func (r *reconciler) checkRoot(ctx context.Context, v mountcheck.View, m *mountState) (code grant.Code, message string) {
	switch {
	case !canBeRoot(m.entry):
		return grant.CodeInvalidSource, "only a workspace or a writable copy of an image can be a root: mount one of those, or use another target"
	case v.Process.Gofer:
		return r.checkVisible(v, m)
	case r.pod.HostUsers:
		return grant.CodePodUnsupported, "a root needs a user namespace or gVisor: create the Pod with hostUsers: false"
	case pivot.IsIn(v.Mounts, *m.entry.Record):
		return "", ""
	}
	last := &r.state.root.failedEnter
	if last.rootID != r.rootID() || !r.cfg.Clock.Now().Before(last.retryAt) {
		err := r.enterRoot(ctx, v)
		if err == nil {
			return "", ""
		}
		r.log.Warn("moving a container into its root", "container", v.Use.Container, "error", err)
		*last = failedEnter{rootID: r.rootID(), retryAt: r.cfg.Clock.Now().Add(pivotBackoff), err: err}
	}
	return grant.CodeMountFailed, fmt.Sprintf("it cannot become the root of container %q: %v; if that is about a path of the root, "+
		"rewind the workspace, or repair it at another target", v.Use.Container, last.err)
}

// enterRoot moves a container into the mount, from the root image or from a mount that this one has replaced.
func (r *reconciler) enterRoot(ctx context.Context, v mountcheck.View) error {
	if pivot.NeedsLeave(v.Mounts) {
		if err := r.returnToRootImage(ctx, v); err != nil {
			return err
		}
	}
	table, err := r.cfg.Processes.Mounts(v.Process)
	if err != nil {
		return err
	}
	tree := r.state.tree
	return r.runPivot(ctx, v, func(ctx context.Context, c pivot.Container) error {
		root, err := tree.Clone(ctx, rootfs.Target, 0)
		if err != nil {
			return fmt.Errorf("cloning the mount: %w", err)
		}
		defer root.Close()
		return c.Enter(ctx, root, pivot.Volumes(table))
	})
}

// leaveRoot returns the Pod's containers to the root image. If the mount stays, the next verification moves them back. A
// failure stops nothing: the root is then reported as held, or as busy.
func (r *reconciler) leaveRoot(ctx context.Context) {
	containers := r.rootContainers()
	r.state.root.leaveErr, r.state.root.failedEnter = nil, failedEnter{}
	if len(containers) == 0 || r.pod.HostUsers {
		return
	}
	r.state.mounts.get(rootfs.Target).retainSeen(nil)
	views, err := r.readViews(containers)
	if errors.Is(err, mountcheck.ErrUnknown) {
		return // none is running
	}
	for _, v := range views {
		// This does not depend on the view's mounts, because a process can hide those with chroot(2).
		if !v.Process.Gofer {
			err = errors.Join(err, r.returnToRootImage(ctx, v))
		}
	}
	if err != nil {
		r.log.Warn("moving the containers out of their root", "error", err)
	}
	r.state.root.leaveErr = err
}

func (r *reconciler) returnToRootImage(ctx context.Context, v mountcheck.View) error {
	return r.runPivot(ctx, v, func(ctx context.Context, c pivot.Container) error { return c.Leave(ctx) })
}

// runPivot runs call with a container's namespaces. A helper that cannot be killed, as in a frozen filesystem, is
// abandoned, and the Pod gets no other until it has ended.
func (r *reconciler) runPivot(ctx context.Context, v mountcheck.View, call func(context.Context, pivot.Container) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return deadline.Call(ctx, r.cfg.Budget, pivotTimeout, func() error {
		return r.cfg.Processes.WithPodNamespaces(v.Process, func(user, mount *os.File) error {
			return call(ctx, pivot.Container{UserNamespace: user, MountNamespace: mount})
		})
	}, deadline.Key{Name: "pivot:" + r.state.ref.UID, Limit: 1})
}
