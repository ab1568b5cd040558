package kube

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"

	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/klog/v2"
)

// ErrNoCluster means that there is no kubeconfig and the process is not running in a Pod.
var ErrNoCluster = errors.New("no kubeconfig, and not in a cluster")

// The agent patches each Pod once per change. At client-go's default of 5 QPS, the last of 100 Pods
// that start together would wait 20 s.
const (
	requestsPerSecond = 50
	requestBurst      = 100
)

// Client is the subset of a clientset that the agent needs. The agent avoids the full clientset,
// whose other API groups take a minute to compile.
type Client interface {
	CoreV1() corev1client.CoreV1Interface
}

type core struct{ corev1client.CoreV1Interface }

func (c core) CoreV1() corev1client.CoreV1Interface { return c }

// Connect creates a client from kubeconfig, a list of files as in KUBECONFIG, or from the Pod's
// service account if it is empty. It sends no request. It returns ErrNoCluster if neither is
// available.
func Connect(kubeconfig, userAgent string) (Client, error) {
	cfg, err := restConfig(kubeconfig)
	if err != nil {
		return nil, err
	}
	cfg.UserAgent = userAgent
	cfg.QPS, cfg.Burst = requestsPerSecond, requestBurst
	cfg.ContentType = "application/vnd.kubernetes.protobuf"
	cfg.AcceptContentTypes = "application/vnd.kubernetes.protobuf,application/json"
	cfg.WarningHandler = rest.NoWarnings{}
	client, err := corev1client.NewForConfig(cfg)
	if err != nil {
		return nil, fmt.Errorf("kube: create a client: %w", err)
	}
	return core{client}, nil
}

func restConfig(kubeconfig string) (*rest.Config, error) {
	if kubeconfig == "" {
		cfg, err := rest.InClusterConfig()
		if errors.Is(err, rest.ErrNotInCluster) {
			return nil, fmt.Errorf("kube: %w", ErrNoCluster)
		} else if err != nil {
			return nil, fmt.Errorf("kube: read the service account: %w", err)
		}
		return cfg, nil
	}
	rules := &clientcmd.ClientConfigLoadingRules{}
	if files := filepath.SplitList(kubeconfig); len(files) == 1 {
		rules.ExplicitPath = files[0] // must exist
	} else {
		rules.Precedence = files
	}
	cfg, err := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, nil).ClientConfig()
	if err != nil {
		return nil, fmt.Errorf("kube: read the kubeconfig %q: %w", kubeconfig, err)
	}
	return cfg, nil
}

// RouteLogs redirects klog's global logger to log, so that client-go does not write its own format
// to standard error. It affects the whole process; call it once.
func RouteLogs(log *slog.Logger) { klog.SetSlogLogger(log) }
