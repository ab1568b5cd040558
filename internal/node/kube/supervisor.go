package kube

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"github.com/datalayer/node-mounts/internal/node/supervisor"
)

// SupervisorVolume is the name of the emptyDir that holds the supervisor's socket, and
// SupervisorSocket is the socket's file name.
const (
	SupervisorVolume = "socket"
	SupervisorSocket = "supervisor.sock"
)

// ErrNoSupervisorPod means that no supervisor Pod is running on the node.
var ErrNoSupervisorPod = errors.New("no supervisor runs on this node")

// Supervisor locates the supervisor of a node. Its socket is in a volume of its Pod, which the
// agent reaches through kubelet's directory. The Pod's UID must come from the API, not from
// searching that directory: any tenant could create a volume with the same name.
type Supervisor struct {
	Client              Client
	Namespace, Selector string // select the supervisor Pods
	Node, Kubelet       string

	mu  sync.Mutex // guards uid
	uid string     // the Pod of the last successful dial
}

// NewSupervisor returns a Supervisor for the Pods that where selects, in the form
// NAMESPACE/SELECTOR.
func NewSupervisor(client Client, where, node, kubelet string) *Supervisor {
	namespace, selector, _ := strings.Cut(where, "/")
	return &Supervisor{Client: client, Namespace: namespace, Selector: selector, Node: node, Kubelet: kubelet}
}

// Dial connects to the supervisor, for supervisor.Client.
func (s *Supervisor) Dial(ctx context.Context) (net.Conn, error) {
	s.mu.Lock()
	uid := s.uid
	s.mu.Unlock()
	if uid != "" {
		if conn, err := s.dial(ctx, uid); err == nil {
			return conn, nil
		}
	}
	uid, err := s.find(ctx)
	if err != nil {
		return nil, err
	}
	conn, err := s.dial(ctx, uid)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	s.uid = uid
	s.mu.Unlock()
	return conn, nil
}

func (s *Supervisor) dial(ctx context.Context, uid string) (net.Conn, error) {
	socket := filepath.Join(s.Kubelet, "pods", uid, "volumes", "kubernetes.io~empty-dir", SupervisorVolume, SupervisorSocket)
	return supervisor.DialSocket(socket)(ctx)
}

// find returns the uid of the node's only live supervisor Pod. The supervisor receives /dev/fuse and the
// credentials of every Pod, and its DaemonSet never runs two on a node, so a second one is an error.
func (s *Supervisor) find(ctx context.Context) (uid string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	pods, err := s.Client.CoreV1().Pods(s.Namespace).List(ctx, metav1.ListOptions{
		LabelSelector: s.Selector, FieldSelector: fields.OneTermEqualSelector("spec.nodeName", s.Node).String(),
	})
	if err != nil {
		return "", fmt.Errorf("kube: list supervisors: %w", err)
	}
	// A terminating supervisor serves its mounts until its successor is created.
	hasSuccessor := slices.ContainsFunc(pods.Items, func(p corev1.Pod) bool { return p.DeletionTimestamp == nil })
	items := slices.DeleteFunc(pods.Items, func(p corev1.Pod) bool {
		replaced := p.DeletionTimestamp != nil && hasSuccessor
		finished := p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
		return replaced || finished
	})
	if len(items) == 0 {
		return "", ErrNoSupervisorPod
	}
	if len(items) > 1 {
		var names []string
		for _, p := range items {
			names = append(names, p.Namespace+"/"+p.Name)
		}
		slices.Sort(names)
		return "", fmt.Errorf("several Pods on this node have the supervisor's labels, so none is used: %s: delete those that its DaemonSet did not create", strings.Join(names, ", "))
	}
	return string(items[0].UID), nil
}
