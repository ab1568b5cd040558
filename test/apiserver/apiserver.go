// Package apiserver runs a real etcd and a real kube-apiserver for tests.
package apiserver

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/ports"
)

// timeout is generous for busy machines; a start normally takes five seconds.
const timeout = 2 * time.Minute

// Server is an API server with its etcd. It stops with the test.
type Server struct {
	env   *envtest.Environment
	Admin *rest.Config
}

// Start starts etcd and the API server. That takes about five seconds, so share one Server among a
// package's tests.
func Start(t testing.TB) *Server {
	t.Helper()
	return start(t, nil)
}

func start(t testing.TB, flags map[string]string) *Server {
	t.Helper()
	programs := withWatchdog(t, assets.Path(t, "kubernetes"), "etcd", "kube-apiserver")
	env := &envtest.Environment{
		// envtest's default of 20 s is too short on a busy machine.
		ControlPlaneStartTimeout: timeout, ControlPlaneStopTimeout: timeout,
	}
	// BinaryAssetsDirectory would be overridden by the environment variable.
	env.ControlPlane.Etcd = &envtest.Etcd{Path: filepath.Join(programs, "etcd")}
	env.ControlPlane.GetAPIServer().Path = filepath.Join(programs, "kube-apiserver")
	// No controller runs to create the Pods' service accounts.
	env.ControlPlane.GetAPIServer().Configure().Append("disable-admission-plugins", "ServiceAccount")
	for name, value := range flags {
		env.ControlPlane.GetAPIServer().Configure().Set(name, value)
	}
	// envtest picks ephemeral ports, which another test can take before a start or a Restart.
	env.ControlPlane.Etcd.URL = &url.URL{Scheme: "http", Host: "127.0.0.1:" + ports.Reserve(t)}
	env.ControlPlane.Etcd.Configure().Set("listen-peer-urls", "http://127.0.0.1:"+ports.Reserve(t))
	serving := &env.ControlPlane.GetAPIServer().SecureServing.ListenAddr
	serving.Address, serving.Port = "127.0.0.1", ports.Reserve(t)
	// envtest would delete its own certificate directory on Stop, and Restart needs the same
	// certificates.
	env.ControlPlane.GetAPIServer().CertDir = t.TempDir()
	cfg, err := env.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := env.Stop(); err != nil {
			t.Errorf("stopping the API server: %v", err)
		}
	})
	return &Server{env: env, Admin: cfg}
}

// Kill kills the API server and leaves etcd running. A graceful stop would wait for open watches.
func (s *Server) Kill(t testing.TB) {
	t.Helper()
	server := s.env.ControlPlane.GetAPIServer()
	pid, err := findChild("--secure-port=" + server.SecureServing.Port)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Kill(pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	// Stop waits for the exit. ESRCH means that it has already exited.
	if err := server.Stop(); err != nil && !errors.Is(err, unix.ESRCH) {
		t.Fatal(err)
	}
}

// findChild returns the PID of the child process that has the given argument.
func findChild(argument string) (int, error) {
	lines, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		return 0, err
	}
	for _, line := range lines {
		text, err := os.ReadFile(line)
		if err != nil || !slices.Contains(strings.Split(string(text), "\x00"), argument) {
			continue
		}
		pid, err := strconv.Atoi(filepath.Base(filepath.Dir(line)))
		if err != nil {
			return 0, err
		}
		if parent, err := parentOf(pid); err == nil && parent == os.Getpid() {
			return pid, nil
		}
	}
	return 0, fmt.Errorf("no process of ours has the argument %s", argument)
}

func parentOf(pid int) (int, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), "\nPPid:\t")
	line, _, _ := strings.Cut(rest, "\n")
	return strconv.Atoi(line)
}

// Restart starts the API server again, with the same address and users.
func (s *Server) Restart(t testing.TB) {
	t.Helper()
	if err := s.env.ControlPlane.GetAPIServer().Start(); err != nil {
		t.Fatal(err)
	}
}

// Client returns an admin client.
func (s *Server) Client(t testing.TB) kubernetes.Interface {
	t.Helper()
	return client(t, s.Admin)
}

// User creates a user with exactly the given cluster-wide rules, and returns its client and
// configuration.
func (s *Server) User(t testing.TB, name string, rules ...rbacv1.PolicyRule) (kubernetes.Interface, *rest.Config) {
	t.Helper()
	user, err := s.env.AddUser(envtest.User{Name: name}, nil)
	if err != nil {
		t.Fatal(err)
	}
	roles := s.Client(t).RbacV1()
	meta := metav1.ObjectMeta{Name: name}
	if _, err := roles.ClusterRoles().Create(t.Context(), &rbacv1.ClusterRole{ObjectMeta: meta, Rules: rules}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	_, err = roles.ClusterRoleBindings().Create(t.Context(), &rbacv1.ClusterRoleBinding{
		ObjectMeta: meta,
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: name},
		Subjects:   []rbacv1.Subject{{APIGroup: rbacv1.GroupName, Kind: rbacv1.UserKind, Name: name}},
	}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	WaitForRBAC(t, s.Client(t))
	return client(t, user.Config()), user.Config()
}

// Kubeconfig writes a kubeconfig file for the configuration of a user.
func (s *Server) Kubeconfig(t testing.TB, name string) string {
	t.Helper()
	user, err := s.env.AddUser(envtest.User{Name: name}, nil)
	if err != nil {
		t.Fatal(err)
	}
	text, err := user.KubeConfig()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "kubeconfig")
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func client(t testing.TB, cfg *rest.Config) kubernetes.Interface {
	t.Helper()
	c, err := kubernetes.NewForConfig(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return c
}
