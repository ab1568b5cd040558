package checkout_test

import (
	"runtime"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/test/gitserver"
)

func TestAPathThatIsTooLongForLinuxIsRejected(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	blob := repo.Blob("x")
	deep := repo.RawTree(gitserver.Entry{Mode: "100644", Name: "f", ID: blob})
	for range 20 {
		deep = repo.RawTree(gitserver.Entry{Mode: "40000", Name: strings.Repeat("d", 250), ID: deep})
	}
	huge := repo.Commit("huge", repo.RawTree(gitserver.Entry{Mode: "100644", Name: strings.Repeat("n", 32<<20), ID: blob}))
	long := repo.Commit("long", repo.RawTree(gitserver.Entry{Mode: "100644", Name: strings.Repeat("n", 256), ID: blob}))
	fits := repo.CommitFiles("fits", map[string]string{strings.Repeat("n", 255): "x"})
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := w.failure(checkout.Request{URL: server.URL(repo.Name), Revision: huge}, checkout.Invalid)
	runtime.ReadMemStats(&after)
	if took := after.TotalAlloc - before.TotalAlloc; took > 64<<20 {
		t.Errorf("a name of 32 MiB cost the agent %d MiB", took>>20)
	}
	if !strings.Contains(err.Error(), "4095") || strings.Contains(err.Error(), "nnnn") {
		t.Errorf("%v", err)
	}
	for _, sha := range []string{long, repo.Commit("deep", deep)} {
		if err := w.failure(checkout.Request{URL: server.URL(repo.Name), Revision: sha}, checkout.Invalid); !strings.Contains(err.Error(), "4095") {
			t.Errorf("it was written, and is refused for that: %v", err)
		}
	}
	w.mustGet(checkout.Request{URL: server.URL(repo.Name), Revision: fits})
}

func TestAnOversizedSecretValueIsRejectedImmediately(t *testing.T) {
	w := newWorld(t)
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server})
	long := strings.Repeat("k", 60<<10)
	for name, c := range map[string]checkout.Credential{
		"token": {Token: long}, "password": {Password: long}, "username": {Username: long, Token: "t"}, "colon": {Username: "a:b", Token: "t"},
		"key": {Token: "t", SSHKey: []byte(long + long)}, "hosts": {Token: "t", KnownHosts: []byte(long + long)},
	} {
		err := w.failure(checkout.Request{URL: server.URL("r"), Revision: strings.Repeat("ab", 20), Credential: &c}, checkout.AuthRefused)
		if strings.Contains(err.Error(), "kkk") || server.Count("refs") != 0 {
			t.Errorf("%s: %v", name, err)
		}
	}
}
