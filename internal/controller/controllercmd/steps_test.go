package controllercmd

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
)

// runBehind runs a controller whose API server is a handler.
func (c cluster) runBehind(api http.Handler, args ...string) (kill func()) {
	c.Helper()
	return c.runWith(api, append([]string{"--revocation-grace-period=0"}, args...)...)
}

// runWith runs a controller against the handler api, with args and only the flags that all subcommands share.
func (c cluster) runWith(api http.Handler, args ...string) (kill func()) {
	c.Helper()
	return c.runWithEnv(api, nil, args...)
}

func (c cluster) runWithEnv(api http.Handler, env []string, args ...string) (kill func()) {
	c.Helper()
	proxy := httptest.NewServer(api)
	kubeconfig := filepath.Join(c.TempDir(), "kubeconfig")
	c.must(os.WriteFile(kubeconfig, fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "Config", "current-context": "it", "clusters": [{"name": "it", "cluster": {"server": %q}}],
"contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}], "users": [{"name": "it", "user": {}}]}`, proxy.URL), 0o600))
	cmd := exec.Command(os.Args[0], "--namespace="+namespace, "--metrics-listen=0", "--health-listen=0")
	cmd.Args = append(cmd.Args, args...)
	cmd.Env, cmd.Stderr = append(os.Environ(), runVariable+"=1", "KUBECONFIG="+kubeconfig), os.Stderr
	cmd.Env = append(cmd.Env, env...)
	c.must(cmd.Start())
	return func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		proxy.Close()
	}
}

// handler passes requests on to the API server.
func (c cluster) handler() http.Handler {
	c.Helper()
	return c.handlerFor(c.server.Admin)
}

// handlerFor passes requests on as a user.
func (c cluster) handlerFor(user *rest.Config) http.Handler {
	c.Helper()
	to, _, err := rest.DefaultServerURL(c.server.Admin.Host, "", schema.GroupVersion{}, true)
	c.must(err)
	transport, err := rest.TransportFor(user)
	c.must(err)
	return &httputil.ReverseProxy{Transport: transport, FlushInterval: -1, Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(to) }}
}

// step runs a controller until it has written one thing, and kills it before it hears that this was done.
func (c cluster) step(api http.Handler) {
	c.Helper()
	written := make(chan string, 1)
	var writing sync.Mutex
	isOver := false
	kill := c.runBehind(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			api.ServeHTTP(w, r)
			return
		}
		body, _ := io.ReadAll(r.Body) // else the end of the connection is not seen
		r.Body = io.NopCloser(bytes.NewReader(body))
		writing.Lock()
		defer writing.Unlock()
		if isOver {
			return
		}
		status := httptest.NewRecorder()
		api.ServeHTTP(status, r)
		if status.Code >= http.StatusMultipleChoices { // nothing was written
			maps.Copy(w.Header(), status.Header())
			w.WriteHeader(status.Code)
			_, _ = w.Write(status.Body.Bytes())
			return
		}
		isOver = true
		written <- fmt.Sprint(r.Method, " ", r.URL.Path)
		<-r.Context().Done()
	}))
	defer kill()
	select {
	case step := <-written:
		c.Log("killed after", step)
	case <-time.After(time.Minute):
		c.Fatal("the controller has nothing to write")
	}
}

func killedAfterEachStep(c cluster) {
	api := c.handler()
	steps := func(is func() error) {
		c.Helper()
		var err error
		for range 30 {
			if err = is(); err == nil {
				return
			}
			c.step(api)
		}
		c.Fatal(err)
	}

	c.must(c.Create(c.Context(), &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "bridge-b7"}, Data: map[string][]byte{
		"mount-token": []byte("token#key"), "relay-url": []byte("wss://relay.example.org/bridges/b7"),
	}}))
	p, other := c.pod("ada", nil), c.pod("bob", nil)
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "ada"}, Spec: v1alpha1.MountBindingSpec{
		Pods: v1alpha1.PodSelector{Name: p.Name}, Mounts: []v1alpha1.Mount{homeAt("home/users/ada", "home")},
		Attachments: []v1alpha1.Attachment{{UID: "a1", Kind: "files", Delivery: "local-bridge", Bridge: "b7", Target: "thesis"}},
	}}
	c.must(c.Create(c.Context(), o))
	has := func(mounts, attachments, secrets int) error {
		var all corev1.SecretList
		err := errors.Join(c.Get(c.Context(), client.ObjectKeyFromObject(p), p), c.List(c.Context(), &all, client.InNamespace(namespace)))
		if m, a := len(grant.Decode(p.Annotations[names.Mounts]).Mounts), len(datalayer.PodAttachments(p)); m != mounts || a != attachments || len(all.Items) != secrets {
			err = errors.Join(err, fmt.Errorf("there are %d mounts, %d attachments and %d Secrets", m, a, len(all.Items)))
		}
		return err
	}
	steps(func() error {
		err := errors.Join(has(2, 1, 2), c.Get(c.Context(), client.ObjectKeyFromObject(o), o))
		if err == nil && (o.Status.Summary != "1/1" || o.Status.Conditions[0].Reason != "Mounted") {
			err = fmt.Errorf("the status is %+v", o.Status)
		}
		return err
	})
	c.must(c.Delete(c.Context(), o))
	steps(func() error { return has(0, 0, 1) })
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(other), other))
	if len(other.Annotations) > 0 {
		c.Errorf("another Pod has %v", other.Annotations)
	}
}
