package agentclient

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/klog/v2"
	"k8s.io/streaming/pkg/httpstream"
)

// Executor runs commands in the containers of a cluster.
type Executor struct {
	Client kubernetes.Interface
	Config *rest.Config
}

// ContainerRef identifies a container.
type ContainerRef struct{ Namespace, Pod, Container string }

// Streams are a command's standard streams. Nil streams are not connected.
type Streams struct {
	In       io.Reader
	Out, Err io.Writer
}

// Exec runs a command and waits for it to exit. It uses a WebSocket, and falls back to SPDY if the
// server (before Kubernetes 1.31) or a proxy does not support that. A non-zero exit status is
// client-go's exec.CodeExitError. Only ctx limits the duration.
func (c Executor) Exec(ctx context.Context, in ContainerRef, argv []string, s Streams) error {
	request := c.Client.CoreV1().RESTClient().Post().Namespace(in.Namespace).Resource("pods").Name(in.Pod).SubResource("exec").
		VersionedParams(&corev1.PodExecOptions{
			Container: in.Container, Command: argv,
			Stdin: s.In != nil, Stdout: s.Out != nil, Stderr: s.Err != nil,
		}, scheme.ParameterCodec)
	config := rest.CopyConfig(c.Config)
	config.Timeout = 0 // the request timeout would close the stream
	socket, err := remotecommand.NewWebSocketExecutor(config, http.MethodGet, request.URL().String())
	if err != nil {
		return err
	}
	spdy, err := remotecommand.NewSPDYExecutor(config, http.MethodPost, request.URL())
	if err != nil {
		return err
	}
	executor, err := remotecommand.NewFallbackExecutor(socket, spdy, func(err error) bool {
		return httpstream.IsUpgradeFailure(err) || httpstream.IsHTTPSProxyError(err)
	})
	if err != nil {
		return err
	}
	// Otherwise client-go logs to the user's terminal when ctx closes the connection.
	ctx = klog.NewContext(ctx, logr.Discard())
	return executor.StreamWithContext(ctx, remotecommand.StreamOptions{Stdin: s.In, Stdout: s.Out, Stderr: s.Err})
}

// ErrOutputTooLarge means that a write exceeded a LimitedBuffer's limit.
var ErrOutputTooLarge = errors.New("the output is too large")

// LimitedBuffer holds up to Limit bytes. Beyond that, Write returns ErrOutputTooLarge or, if Drop
// is set, discards the excess.
type LimitedBuffer struct {
	bytes.Buffer
	Limit int
	Drop  bool
}

// Write implements io.Writer.
func (b *LimitedBuffer) Write(p []byte) (int, error) {
	room := b.Limit - b.Len()
	if len(p) <= room {
		return b.Buffer.Write(p)
	}
	if !b.Drop {
		return 0, ErrOutputTooLarge
	}
	b.Buffer.Write(p[:max(room, 0)])
	return len(p), nil
}
