package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

const (
	// probeDir on the claim has a directory for each node. These stay behind, empty: the probe
	// reaches the claim only through its Pod, which cannot remove its own mount point.
	probeDir = ".node-mounts-probe"
	// Both targets mount the same directory.
	writableTarget, readOnlyTarget = "probe", "probe-ro"

	// probeInterval is the polling interval.
	probeInterval = 500 * time.Millisecond
	// Scripts that run in the Pod. $1 is a path.
	writeScript     = `printf %s "$2" >"$1" && cat "$1"`
	readScript      = `cat "$1"`
	overwriteScript = `printf x >"$1"`
	removeScript    = `rm -f "$1"`
	ownerScript     = `ls -ldn "$1"`
	mountinfoScript = `cat /proc/self/mountinfo`
	terminateScript = `kill -TERM 1`
	// idleScript runs as PID 1. It traps SIGTERM, because the kernel drops signals for which PID 1
	// has no handler.
	idleScript = `trap 'exit 0' TERM; while :; do sleep 3600 & wait $!; done`
)

// nodeProbe is the state of the probe on one node.
type nodeProbe struct {
	Probe
	node    string
	grants  *client.Client
	pod     *corev1.Pod
	written bool
}

func (on *nodeProbe) podRef() client.PodRef {
	return client.PodRef{Namespace: on.pod.Namespace, Name: on.pod.Name}
}

// mountPoint returns the path of a target in the container.
func (on *nodeProbe) mountPoint(target string) string { return on.MountPath + "/" + target }

func (on *nodeProbe) canaryFile(target string) string {
	return on.mountPoint(target) + "/canary-" + on.pod.Name
}

func (on *nodeProbe) shell(ctx context.Context, script string, args ...string) (string, error) {
	command := append([]string{"sh", "-c", script, "probe"}, args...)
	return on.Exec.Run(ctx, on.pod.Namespace, on.pod.Name, client.DefaultRuntime, command...)
}

// runPod creates a Pod like a pooled one. It goes through the scheduler, so that the node's
// resources count, and tolerates all taints, like the agent.
func runPod(ctx context.Context, on *nodeProbe) (string, error) {
	template, err := client.PodTemplate(client.Runtime{
		Image: on.Image, Command: []string{"sh", "-c", idleScript}, Names: on.Names, Volume: on.Volume, MountPath: on.MountPath,
		AllowMetadataAccess: true, TerminationGracePeriod: 5 * time.Second,
		Tolerations: []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
		Labels:      map[string]string{agentclient.NameLabel: agentclient.Name, agentclient.ComponentLabel: "probe"},
	})
	if err != nil {
		return "", err
	}
	pod := &corev1.Pod{ObjectMeta: template.ObjectMeta, Spec: template.Spec}
	pod.GenerateName, pod.Namespace = "node-mounts-probe-", on.Namespace
	pod.Spec.Containers[0].ImagePullPolicy = on.PullPolicy
	// Limit the life of a Pod that is left behind if the CLI is killed.
	pod.Spec.ActiveDeadlineSeconds = ptr.To(max(int64(on.StepTimeout/time.Second)*int64(len(ProbeSteps())), 1))
	pod.Spec.Affinity = &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{
		RequiredDuringSchedulingIgnoredDuringExecution: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{
			MatchFields: []corev1.NodeSelectorRequirement{{Key: "metadata.name", Operator: corev1.NodeSelectorOpIn, Values: []string{on.node}}},
		}}},
	}}
	// Do not cancel the request: it could still create the Pod, and without the generated name the
	// probe could not delete it.
	createCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), on.StepTimeout)
	defer cancel()
	if on.pod, err = on.API.CoreV1().Pods(on.Namespace).Create(createCtx, pod, metav1.CreateOptions{}); err != nil {
		on.pod = nil
		return "", fmt.Errorf("create the Pod: %w", err)
	}
	return on.pod.Namespace + "/" + on.pod.Name, on.waitForRunning(ctx, 0)
}

// waitForRunning waits until the container is ready and has restarted at least restarts times.
func (on *nodeProbe) waitForRunning(ctx context.Context, restarts int32) error {
	reason := "its status has not been read yet"
	err := wait.PollUntilContextCancel(ctx, probeInterval, true, func(ctx context.Context) (bool, error) {
		p, err := notfound.GetPod(ctx, on.API.CoreV1(), on.pod.Namespace, on.pod.Name)
		switch {
		case notfound.IsPodConfirmed(err, on.pod.Name), err == nil && p.UID != on.pod.UID:
			return false, errors.New("the Pod was deleted")
		case err != nil:
			// Keep the Pod's last status if the request failed only because time ran out.
			if ctx.Err() == nil && !notfound.IsThrottled(err) {
				reason = err.Error()
			}
			return false, nil
		case p.Status.Phase == corev1.PodFailed || p.Status.Phase == corev1.PodSucceeded:
			return false, fmt.Errorf("the Pod has terminated: %s", cmp.Or(p.Status.Message, p.Status.Reason, string(p.Status.Phase)))
		}
		if err := permanentStartError(p); err != nil {
			return false, err
		}
		reason = waitingReason(p)
		return slices.ContainsFunc(p.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool {
			return s.State.Running != nil && s.Ready && s.RestartCount >= restarts
		}), nil
	})
	if wait.Interrupted(err) {
		return fmt.Errorf("the Pod is not running: %s", reason)
	}
	return err
}

// permanentStartError returns an error if the Pod can never start.
func permanentStartError(p *corev1.Pod) error {
	for _, s := range p.Status.ContainerStatuses {
		w := s.State.Waiting
		switch {
		case w == nil:
		case IsPrivateMountError(w.Message):
			return cmdline.WithHint(fmt.Errorf("the Pod is not running: %s", waitingReason(p)), SharedMountsHint)
		case isPermanentImageError(w.Reason):
			return fmt.Errorf("the Pod is not running: %s", waitingReason(p))
		}
	}
	return nil
}

// waitingReason describes why a Pod is not running yet.
func waitingReason(p *corev1.Pod) string {
	for _, s := range p.Status.ContainerStatuses {
		if s.State.Waiting != nil {
			return strings.TrimSuffix(s.State.Waiting.Reason+": "+s.State.Waiting.Message, ": ")
		}
	}
	for _, c := range p.Status.Conditions {
		if c.Status == corev1.ConditionFalse && c.Message != "" {
			return c.Message
		}
	}
	return "its phase is " + cmp.Or(string(p.Status.Phase), "unknown")
}

func grantFolder(ctx context.Context, on *nodeProbe) (string, error) {
	source := probeDir + "/" + on.node
	asked, err := on.grants.Grant(ctx, on.podRef(),
		grant.Mount{Kind: grant.KindFiles, Source: source, Target: writableTarget, Mode: grant.ReadWrite, AllowExec: true},
		grant.Mount{Kind: grant.KindFiles, Source: source, Target: readOnlyTarget, Mode: grant.ReadOnly})
	if err != nil {
		return "", err
	}
	return "", on.waitForStatus(ctx, asked)
}

func writeFile(ctx context.Context, on *nodeProbe) (string, error) {
	on.written = true
	for _, target := range []string{writableTarget, readOnlyTarget} {
		script := readScript
		if target == writableTarget {
			script = writeScript
		}
		out, err := on.shell(ctx, script, on.canaryFile(target), on.pod.Name)
		if err != nil {
			return "", fmt.Errorf("%s: %w", on.canaryFile(target), err)
		}
		if out != on.pod.Name {
			return "", fmt.Errorf("%s: read %.80q, wrote %q", on.canaryFile(target), out, on.pod.Name)
		}
	}
	return "", nil
}

// checkFlags checks the mount flags and the owner inside the container. A wrong owner, as on an NFS
// export that squashes users, is only a warning: writeFile has already succeeded.
func checkFlags(ctx context.Context, on *nodeProbe) (string, error) {
	table, err := on.shell(ctx, mountinfoScript)
	if err != nil {
		return "", err
	}
	for target, needs := range map[string][]string{writableTarget: {"nosuid", "nodev", "rw"}, readOnlyTarget: {"nosuid", "nodev", "ro", "noexec"}} {
		flags := mountFlags(table, on.mountPoint(target))
		if flags == nil {
			return "", fmt.Errorf("%s is not a mount point in the container", on.mountPoint(target))
		}
		for _, flag := range needs {
			if !slices.Contains(flags, flag) {
				return "", fmt.Errorf("%s is mounted %s, without %s", on.mountPoint(target), strings.Join(flags, ","), flag)
			}
		}
	}
	out, err := on.shell(ctx, ownerScript, on.mountPoint(writableTarget))
	if err != nil {
		return "", err
	}
	if fields := strings.Fields(out); len(fields) < 4 || fields[2] != fmt.Sprint(client.DefaultUser) {
		return fmt.Sprintf("the directory is not owned by the sandbox's user (uid %d): %s", client.DefaultUser, oneLine(errors.New(out))), errWarning
	}
	return "", nil
}

// mountFlags returns the flags of the topmost mount at mountPoint, or nil: the sixth field of its
// last line in mountinfo (proc_pid_mountinfo(5)).
func mountFlags(mountinfo, mountPoint string) []string {
	var flags []string
	for line := range strings.Lines(mountinfo) {
		if fields := strings.Fields(line); len(fields) > 5 && fields[4] == mountPoint {
			flags = strings.Split(fields[5], ",")
		}
	}
	return flags
}

func checkReadOnly(ctx context.Context, on *nodeProbe) (string, error) {
	_, err := on.shell(ctx, overwriteScript, on.canaryFile(readOnlyTarget))
	var exit *ExitError
	switch {
	case err == nil:
		return "", fmt.Errorf("%s could be written", on.canaryFile(readOnlyTarget))
	case !errors.As(err, &exit):
		return "", err
	case !strings.Contains(strings.ToLower(exit.Stderr), "read-only file system"): // EROFS in every libc
		return "", fmt.Errorf("the write failed for another reason: %w", err)
	}
	return "", nil
}

// checkRestart terminates PID 1 and reads the canary file in the restarted container.
func checkRestart(ctx context.Context, on *nodeProbe) (string, error) {
	// The command may be killed with its container, so its error alone is not a failure.
	_, execErr := on.shell(ctx, terminateScript)
	if err := on.waitForRunning(ctx, 1); err != nil {
		return "", errors.Join(err, execErr)
	}
	out, err := on.shell(ctx, readScript, on.canaryFile(writableTarget))
	if err == nil && out != on.pod.Name {
		err = fmt.Errorf("%s: read %.80q", on.canaryFile(writableTarget), out)
	}
	return "", err
}

func checkRevoke(ctx context.Context, on *nodeProbe) (string, error) {
	if err := on.removeCanary(ctx); err != nil {
		return "", err
	}
	asked, err := on.grants.Grant(ctx, on.podRef()) // an empty grant gets a status; a removed annotation does not
	if err != nil {
		return "", err
	}
	if err := on.waitForStatus(ctx, asked); err != nil {
		return "", err
	}
	table, err := on.shell(ctx, mountinfoScript)
	if err != nil {
		return "", err
	}
	for _, target := range []string{writableTarget, readOnlyTarget} {
		if mountFlags(table, on.mountPoint(target)) != nil {
			return "", fmt.Errorf("%s is still mounted in the container", on.mountPoint(target))
		}
	}
	return "", nil
}

// waitForStatus waits for the agent's status, and returns an error unless it is ready.
func (on *nodeProbe) waitForStatus(ctx context.Context, asked client.Request) error {
	answer, err := on.grants.Wait(ctx, asked)
	if err != nil || answer.State == grant.StateReady {
		return err
	}
	var reason []string
	for target, code := range answer.Failed {
		reason = append(reason, strings.TrimSuffix(fmt.Sprintf("%s: %s: %s", target, code, answer.Messages[target]), ": "))
	}
	slices.Sort(reason)
	return fmt.Errorf("the agent reports %s: %s", answer.State, strings.Join(reason, "; "))
}

// removeCanary removes the canary file, which is possible only while the mount exists.
func (on *nodeProbe) removeCanary(ctx context.Context) error {
	if !on.written {
		return nil
	}
	if _, err := on.shell(ctx, removeScript, on.canaryFile(writableTarget)); err != nil {
		return fmt.Errorf("remove %s: %w", on.canaryFile(writableTarget), err)
	}
	on.written = false
	return nil
}

// cleanUp removes the canary file after a failed step. If that fails too, a few bytes stay under
// probeDir.
func (on *nodeProbe) cleanUp(ctx context.Context) {
	const patience = 10 * time.Second
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if on.pod != nil {
		_ = on.removeCanary(ctx) // the failed step is already reported
	}
}

// deletePod deletes the Pod and waits until it no longer exists. A leaked mount would block that.
func deletePod(ctx context.Context, on *nodeProbe) (string, error) {
	err := on.API.CoreV1().Pods(on.pod.Namespace).Delete(ctx, on.pod.Name, metav1.DeleteOptions{Preconditions: metav1.NewUIDPreconditions(string(on.pod.UID))})
	if err != nil && !notfound.IsPodConfirmed(err, on.pod.Name) && !apierrors.IsConflict(err) {
		return "", fmt.Errorf("delete the Pod %s/%s: %w", on.pod.Namespace, on.pod.Name, err)
	}
	seen := "still exists"
	err = wait.PollUntilContextCancel(ctx, probeInterval, true, func(ctx context.Context) (bool, error) {
		p, err := notfound.GetPod(ctx, on.API.CoreV1(), on.pod.Namespace, on.pod.Name)
		gone := notfound.IsPodConfirmed(err, on.pod.Name)
		switch {
		case err == nil:
			seen = "still exists"
		case !gone && ctx.Err() == nil && !notfound.IsThrottled(err):
			seen = "cannot be read: " + err.Error()
		}
		return gone || err == nil && p.UID != on.pod.UID, nil
	})
	if err != nil {
		return "", fmt.Errorf("the Pod %s/%s %s", on.pod.Namespace, on.pod.Name, seen)
	}
	return "", nil
}
