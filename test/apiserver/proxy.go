package apiserver

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/test/await"
)

// podIP is in the endpoints of Services, which may not have a loopback address.
const podIP = "10.244.0.2"

// StartWithTunnel starts etcd and an API server that reaches Pods through a tunnel, as a managed control plane does.
// The tunnel leads to the same port on loopback.
func StartWithTunnel(t testing.TB) *Server {
	t.Helper()
	dir, err := os.MkdirTemp("", "tunnel") // the path of t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	socket, config := filepath.Join(dir, "socket"), filepath.Join(dir, "config")
	listener, err := net.Listen("unix", socket)
	err = errors.Join(err, os.WriteFile(config, fmt.Appendf(nil, `{"apiVersion": "apiserver.k8s.io/v1beta1", "kind": "EgressSelectorConfiguration",
		"egressSelections": [{"name": "cluster", "connection": {"proxyProtocol": "HTTPConnect", "transport": {"uds": {"udsName": %q}}}}]}`, socket), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(tunnel), ReadHeaderTimeout: timeout}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _, _ = server.Close(), os.RemoveAll(dir) })
	return start(t, map[string]string{"egress-selector-config-file": config})
}

func tunnel(w http.ResponseWriter, r *http.Request) {
	pod, err := net.Dial("tcp", "127.0.0.1:"+r.URL.Port())
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer func() { _ = pod.Close() }()
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }()
	_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
	go func() {
		_, _ = io.Copy(pod, conn)
		_ = pod.Close()
	}()
	_, _ = io.Copy(conn, pod)
}

// AddService creates a Service in the namespace default whose named port leads to a port on loopback, and waits until
// the proxy reaches the HTTPS server there.
func (s *Server) AddService(t testing.TB, name, portName, port string) {
	t.Helper()
	number, err := strconv.ParseInt(port, 10, 32)
	api, ctx, options := s.Client(t), t.Context(), metav1.CreateOptions{}
	meta := metav1.ObjectMeta{Namespace: "default", Name: name, Labels: map[string]string{discoveryv1.LabelServiceName: name}}
	pod, podErr := api.CoreV1().Pods(meta.Namespace).Create(ctx, &corev1.Pod{ObjectMeta: meta, Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "main", Image: "image"}}}}, options)
	pod.Status.PodIP = podIP
	_, statusErr := api.CoreV1().Pods(meta.Namespace).UpdateStatus(ctx, pod, metav1.UpdateOptions{})
	_, serviceErr := api.CoreV1().Services(meta.Namespace).Create(ctx, &corev1.Service{ObjectMeta: meta, Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: portName, Port: 443}}}}, options)
	target := &corev1.ObjectReference{Kind: "Pod", Namespace: meta.Namespace, Name: name}
	_, sliceErr := api.DiscoveryV1().EndpointSlices(meta.Namespace).Create(ctx, &discoveryv1.EndpointSlice{
		ObjectMeta: meta, AddressType: discoveryv1.AddressTypeIPv4,
		Endpoints: []discoveryv1.Endpoint{{Addresses: []string{podIP}, TargetRef: target, Conditions: discoveryv1.EndpointConditions{Ready: new(true)}}},
		Ports:     []discoveryv1.EndpointPort{{Name: &portName, Port: new(int32(number))}},
	}, options)
	// Older API servers read these instead.
	_, endpointsErr := api.CoreV1().Endpoints(meta.Namespace).Create(ctx, &corev1.Endpoints{ObjectMeta: meta, Subsets: []corev1.EndpointSubset{{ //nolint:staticcheck // see above
		Addresses: []corev1.EndpointAddress{{IP: podIP, TargetRef: target}}, Ports: []corev1.EndpointPort{{Name: portName, Port: int32(number)}},
	}}}, options)
	if err := errors.Join(err, podErr, statusErr, serviceErr, sliceErr, endpointsErr); err != nil {
		t.Fatal(err)
	}
	await.NoError(t, "the proxy reaches the Service", func() error {
		response, err := api.CoreV1().Services(meta.Namespace).ProxyGet("https", name, portName, "probe", nil).DoRaw(ctx)
		if apierrors.IsServiceUnavailable(err) {
			return fmt.Errorf("%w: %s", err, response)
		}
		return nil
	})
}
