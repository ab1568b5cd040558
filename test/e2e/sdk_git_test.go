package e2e_test

import (
	"net/http"
	"net/netip"
	"os"
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
)

// testGitPage runs testdata/sdk/test_git.py under each runtime. The token starts with userKey, for which the caller
// searches the node's disk and logs.
func (w sdkWorld) testGitPage(t *testing.T) {
	root := t.TempDir()
	newAddress := func() netip.AddrPort { return netip.MustParseAddrPort(node.LabAddress + ":" + ports.Reserve(t)) }
	server := &gitserver.HTTPS{ListenAddr: newAddress(), Username: "x-access-token", Password: w.userKey + "-git"}
	server.Start(t, root)
	hostile := &gitserver.HTTPS{ListenAddr: newAddress(), Password: "unknown", BeforeReject: func(r *http.Request) {
		if _, password, _ := r.BasicAuth(); password == server.Password {
			t.Errorf("another server has received the token for %s", r.URL)
		}
	}}
	hostile.Start(t, root)
	ca := root + "/ca.crt"
	must(t, os.WriteFile(ca, slices.Concat(server.CA(), hostile.CA()), 0o644))
	w.admin.do(t, "kubectl create configmap git-ca -n "+system+" --from-file="+ca)
	w.upgrade(t, "kinds.git.caConfigMap=git-ca", "kinds.git.allow={"+server.ListenAddr.String()+"}")
	importImage(t, w.Node, assets.Path(t, "coding-agent", "python.tar"))
	w.service.env = slices.Concat(w.service.env, []string{
		"GIT_ROOT=" + root, "GIT_SSL_CAINFO=" + ca, "GIT_TOKEN=" + server.Password,
		"GIT_SERVER=" + server.ListenAddr.String(), "HOSTILE_SERVER=" + hostile.ListenAddr.String(),
	})
	for pool, setting := range map[string]string{"git": "", "git-in-gvisor": "runtimeClassName: " + gvisor} {
		t.Run(pool, func(t *testing.T) {
			w.startPoolOf(t, "python:3.11", pool, setting)
			defer w.unmake(t, "SandboxWarmPool", pool)
			w.pytest(t, pool, "test_git.py")
		})
	}
	if hostile.Count("refused") == 0 {
		t.Error("no submodule has led to the other server")
	}
}
