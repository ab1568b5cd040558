package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/util/exec"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/test/await"
)

// Exec runs a command in a container. A non-zero exit status is returned in code, not as an error.
func (n *Node) Exec(ctx context.Context, namespace, pod, container string, argv []string, stdin io.Reader) (stdout, stderr string, code int, err error) {
	var out, problems bytes.Buffer
	cluster := agentclient.Cluster{Client: n.client, Config: n.config}
	// If ctx ends first, err is the result of the last attempt.
	_ = await.Poll(ctx, "kubelet knows the Pod", func() error {
		err = cluster.Exec(ctx, namespace, pod, container, argv, remotecommand.StreamOptions{Stdin: stdin, Stdout: &out, Stderr: &problems})
		if err != nil && strings.Contains(err.Error(), unknownToKubelet) {
			return err
		}
		return nil
	})
	var exit exec.CodeExitError
	if errors.As(err, &exit) {
		return out.String(), problems.String(), exit.Code, nil
	}
	if err != nil {
		err = fmt.Errorf("exec %q in %s/%s: %w: %s", argv, namespace, pod, err, problems.String())
	}
	return out.String(), problems.String(), 0, err
}

// unknownToKubelet is the error of a kubelet that has just started and not yet synced its Pods. The
// command was not run.
const unknownToKubelet = "unable to upgrade connection: pod does not exist"

// WaitPod waits until condition returns nil for the Pod.
func (n *Node) WaitPod(ctx context.Context, namespace, name string, condition func(*corev1.Pod) error) (*corev1.Pod, error) {
	var pod *corev1.Pod
	err := Until(ctx, "Pod "+namespace+"/"+name, func(ctx context.Context) error {
		p, err := n.client.CoreV1().Pods(namespace).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		pod = p
		return condition(p)
	})
	return pod, err
}

// Ready is a condition for WaitPod: the Pod is Ready.
func Ready(p *corev1.Pod) error {
	for _, c := range p.Status.Conditions {
		if c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue {
			return nil
		}
	}
	why := ""
	for _, s := range p.Status.ContainerStatuses {
		if w := s.State.Waiting; w != nil {
			why += fmt.Sprintf("; %s waits: %s %s", s.Name, w.Reason, w.Message)
		}
		if t := s.State.Terminated; t != nil {
			why += fmt.Sprintf("; %s ended: %d %s %s", s.Name, t.ExitCode, t.Reason, t.Message)
		}
	}
	return fmt.Errorf("phase %s, not Ready%s", p.Status.Phase, why)
}

// Restarted is a condition for WaitPod: the Pod is Ready, and each container's ID differs from the
// one in before.
func Restarted(before *corev1.Pod) func(*corev1.Pod) error {
	ids := map[string]string{}
	for _, s := range before.Status.ContainerStatuses {
		ids[s.Name] = s.ContainerID
	}
	return func(p *corev1.Pod) error {
		if p.UID != before.UID {
			return errors.New("it is another Pod of that name")
		}
		for _, s := range p.Status.ContainerStatuses {
			if s.ContainerID == ids[s.Name] {
				return fmt.Errorf("container %s is the old one", s.Name)
			}
		}
		return Ready(p)
	}
}

// WaitDeleted waits until the Pod is deleted.
func (n *Node) WaitDeleted(ctx context.Context, namespace, name string) error {
	return Until(ctx, "the end of Pod "+namespace+"/"+name, func(ctx context.Context) error {
		p, err := n.client.CoreV1().Pods(namespace).Get(ctx, name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			return nil
		}
		if err != nil {
			return err
		}
		return fmt.Errorf("it is there: phase %s, deleted at %v", p.Status.Phase, p.DeletionTimestamp)
	})
}

// VolumePath returns the directory of a Pod's emptyDir volume in the machine.
func (n *Node) VolumePath(p *corev1.Pod, volume string) string {
	return fmt.Sprintf("%s/pods/%s/volumes/kubernetes.io~empty-dir/%s", n.o.KubeletDir, p.UID, volume)
}
