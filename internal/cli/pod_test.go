package cli_test

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"k8s.io/client-go/rest"
)

// A response that is not the API server's proves nothing about the Pod, not even that it
// does not exist.
func TestA404FromAProxyDoesNotMeanThatThePodWasDeleted(t *testing.T) {
	notAPIServer := regexp.MustCompile(`is not (from )?a Kubernetes API server`)
	for name, handler := range map[string]http.HandlerFunc{
		"a page that is not found": http.NotFound,
		"an empty document": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			_, _ = w.Write([]byte("{}"))
		},
	} {
		server := httptest.NewServer(handler)
		kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
		must(t, writeKubeconfig(&rest.Config{Host: server.URL}, "here", kubeconfig))
		for _, args := range [][]string{
			{"status", "sandbox"},
			{"revoke", "sandbox", "photos"},
		} {
			got := run(t, append(args, "--kubeconfig", kubeconfig)...)
			if got.status != 1 || strings.Contains(got.err, "does not exist") || !notAPIServer.MatchString(got.err) {
				t.Errorf("%s, %s: %d\n%s%s", name, args[0], got.status, got.out, got.err)
			}
		}
		server.Close()
	}
}
