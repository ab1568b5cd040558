package podinfo

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	corev1 "k8s.io/api/core/v1"
)

// MaxQuote limits the text of another component in a message, in characters.
const MaxQuote = 500

// Problem returns why a Pod does not run and what to do, or "" if it runs or is merely starting. It quotes no
// termination message: a container writes that itself, and the result reaches users who may not read the Pod.
//
// python/src/node_mounts/_pods.py does the same for a sandbox without a MountBinding. Both pass testdata/problems.yaml.
func Problem(st corev1.PodStatus) string {
	if st.Phase == corev1.PodFailed && st.Reason != "" {
		return fmt.Sprintf("kubelet has ended the Pod (%s); check its resources and its node", Quote(st.Reason+": "+st.Message))
	}
	if st.Phase == corev1.PodSucceeded { // if evicted containers exit with status 0, only an Event records the eviction
		return "the Pod has ended (Succeeded); `kubectl describe pod` shows whether kubelet has evicted it"
	}
	if NodeLost(st) {
		return "the Pod's node is not ready; wait for that node, or take the Pod's workspaces over if it is lost"
	}
	for _, c := range st.Conditions {
		if c.Type == corev1.PodScheduled && c.Reason == corev1.PodReasonUnschedulable {
			cause, _, _ := strings.Cut(c.Message, ". ") // the rest is about preemption
			return fmt.Sprintf("no node fits the Pod (%s); add a node, or change the Pod's requests or selectors", Quote(cause))
		}
	}
	for _, c := range slices.Concat(st.InitContainerStatuses, st.ContainerStatuses) {
		if problem := containerProblem(c); problem != "" {
			return "the container " + c.Name + " " + problem
		}
	}
	return ""
}

func containerProblem(c corev1.ContainerStatus) string {
	if exit := failedExit(c); exit != nil {
		switch exit.Reason {
		case "OOMKilled":
			return "has run out of memory (OOMKilled); use less, or raise its memory limit"
		case "StartError":
			// runsc reports this if kubelet restarts a container before it notices that the whole sandbox was killed.
			if strings.Contains(exit.Message, "cannot load sandbox") {
				return "has lost its gVisor sandbox; the usual cause is the Pod's memory limit"
			}
			return "cannot run its command (StartError); check that its image contains that program"
		}
		return fmt.Sprintf("has exited with status %d; `kubectl logs` shows why", exit.ExitCode)
	}
	waiting := c.State.Waiting
	if waiting == nil || IsStarting(waiting) {
		return ""
	}
	if cause, isPull := PullError(waiting); isPull {
		return fmt.Sprintf("cannot pull its image (%s); check the image's name and the Pod's imagePullSecrets", Quote(cmp.Or(cause, waiting.Message)))
	}
	cause := waiting.Reason // a container runtime's message can quote the environment
	if waiting.Reason == "CreateContainerConfigError" {
		cause = waiting.Message
	}
	return fmt.Sprintf("cannot be created (%s); correct the Pod's spec, or create what it refers to", Quote(cause))
}

// failedExit returns the exit because of which a container does not run, or nil.
func failedExit(c corev1.ContainerStatus) *corev1.ContainerStateTerminated {
	if waiting := c.State.Waiting; waiting != nil && slices.Contains([]string{"CrashLoopBackOff", "RunContainerError"}, waiting.Reason) {
		return c.LastTerminationState.Terminated
	}
	if exit := c.State.Terminated; exit != nil && exit.ExitCode != 0 {
		return exit
	}
	return nil
}

// IsStarting reports whether a container waits without a failure.
func IsStarting(waiting *corev1.ContainerStateWaiting) bool {
	return slices.Contains([]string{"", "ContainerCreating", "PodInitializing"}, waiting.Reason)
}

// pullBackOff matches what kubelet puts before the last pull's error while it backs off.
var pullBackOff = regexp.MustCompile(`^Back-off pulling image "[^"]*"(: \w+: )?`)

// PullError returns the error of the pull for which a container waits. An older kubelet omits it while it backs off.
func PullError(waiting *corev1.ContainerStateWaiting) (cause string, isPull bool) {
	reasons := []string{"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName", "ImageInspectError", "RegistryUnavailable", "SignatureValidationFailed"}
	return pullBackOff.ReplaceAllString(waiting.Message, ""), slices.Contains(reasons, waiting.Reason)
}

// Quote turns another component's text into one short, printable line. It removes the middle of a long text, because the
// cause of a wrapped error is at its end.
func Quote(text string) string {
	words := strings.FieldsFunc(text, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) })
	line := []rune(strings.Trim(strings.Join(words, " "), ".,; "))
	if len(line) > MaxQuote {
		return string(line[:MaxQuote/2]) + "…" + string(line[len(line)-MaxQuote/2:])
	}
	return string(line)
}
