package checkout_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/test/gitserver"
)

const lfsAttributes = "*.bin filter=lfs\n"

func TestAReadOnlyCheckoutHasTheContentOfLFSAndOthersHavePointers(t *testing.T) {
	w, lfs := newWorld(t), &gitserver.LFS{}
	repo, server := w.repository(), w.https(&gitserver.HTTPS{LFS: lfs})
	pointer := lfs.Pointer("weights", "weights")
	files := map[string]string{".gitattributes": lfsAttributes, "model.bin": pointer, "example.txt": pointer, "plain.bin": "no pointer"}
	for i := range 120 { // more than one batch
		files[fmt.Sprint(i, " a.bin")] = lfs.Pointer(fmt.Sprint(i), fmt.Sprint(i))
	}
	w.open([]*gitserver.HTTPS{server})
	ask := checkout.Request{URL: server.URL(repo.Name), Revision: repo.CommitFiles("main", files)}

	fetched := w.mustGet(ask)
	for name, want := range map[string]string{"model.bin": "weights", "119 a.bin": "119", "example.txt": pointer, "plain.bin": "no pointer"} {
		if got := content(t, fetched, name); got != want {
			t.Errorf("%s has %q, want %q", name, got, want)
		}
	}
	for _, other := range []checkout.Request{{LFSPointers: true}, {Writable: true}} {
		other.URL, other.Revision = ask.URL, ask.Revision
		if got := content(t, w.mustGet(other), "model.bin"); got != pointer {
			t.Errorf("%+v gets %q", other, got)
		}
	}
	if w.mustGet(ask); lfs.Downloads.Load() != 121 {
		t.Errorf("there were %d downloads", lfs.Downloads.Load())
	}
}

func TestLFSContentThatCannotBeFetchedFailsTheCheckout(t *testing.T) {
	for name, c := range map[string]struct {
		class   checkout.Class
		prepare func(lfs *gitserver.LFS, denied *gitserver.HTTPS, files map[string]string)
	}{
		"missing": {checkout.NotFound, func(lfs *gitserver.LFS, _ *gitserver.HTTPS, f map[string]string) { f["b.bin"] = lfs.Pointer("b", "") }},
		"wrong":   {checkout.Failed, func(lfs *gitserver.LFS, _ *gitserver.HTTPS, f map[string]string) { f["b.bin"] = lfs.Pointer("b", "c") }},
		"huge": {checkout.TooLarge, func(_ *gitserver.LFS, _ *gitserver.HTTPS, f map[string]string) {
			f["b.bin"] = strings.Replace(f["a.bin"], "size 1", "size 999999999999999", 1)
		}},
		"private": {checkout.AuthRefused, func(lfs *gitserver.LFS, _ *gitserver.HTTPS, _ map[string]string) { lfs.Password = "token" }},
		"at a denied address": {checkout.AddressRefused, func(lfs *gitserver.LFS, denied *gitserver.HTTPS, _ map[string]string) {
			lfs.DownloadURL = "https://" + denied.Address().String()
		}},
		"configured for a denied address": {checkout.AddressRefused, func(_ *gitserver.LFS, denied *gitserver.HTTPS, f map[string]string) {
			f[".lfsconfig"] = "[lfs]\nurl = https://" + denied.Address().String() + "/a.git/info/lfs\n"
		}},
	} {
		t.Run(name, func(t *testing.T) {
			w, lfs := newWorld(t), &gitserver.LFS{}
			repo, server := w.repository(), w.https(&gitserver.HTTPS{LFS: lfs})
			files := map[string]string{".gitattributes": lfsAttributes, "a.bin": lfs.Pointer("a", "a")}
			c.prepare(lfs, w.https(&gitserver.HTTPS{LFS: lfs}), files)
			w.open([]*gitserver.HTTPS{server})
			err := w.failure(checkout.Request{URL: server.URL(repo.Name), Revision: repo.CommitFiles("main", files)}, c.class)
			if !strings.Contains(err.Error(), "lfsPointers") {
				t.Errorf("the error is %v", err)
			}
		})
	}
}

func TestPrivateLFSContentOfAPublicCommitNeedsItsCredentialEachTime(t *testing.T) {
	w, lfs := newWorld(t), &gitserver.LFS{Password: "the-token"}
	repo, server, storage := w.repository(), w.https(&gitserver.HTTPS{LFS: lfs}), w.https(&gitserver.HTTPS{LFS: lfs})
	lfs.DownloadURL = "https://" + storage.Address().String()
	w.open([]*gitserver.HTTPS{server, storage})
	ask := checkout.Request{URL: server.URL(repo.Name), Revision: repo.CommitFiles("main", map[string]string{".gitattributes": lfsAttributes, "a.bin": lfs.Pointer("a", "a")})}
	owner := ask
	owner.Credential = &checkout.Credential{Token: lfs.Password}
	if got := content(t, w.mustGet(owner), "a.bin"); got != "a" || lfs.Credentials.Load() > 0 {
		t.Errorf("the file has %q, and the storage got %d credentials", got, lfs.Credentials.Load())
	}
	w.fails(ask, checkout.AuthRefused)
	ask.Credential = &checkout.Credential{Token: "another"}
	w.fails(ask, checkout.AuthRefused)
}

func TestAnSSHServerNamesItsLFSServer(t *testing.T) {
	w, lfs := newWorld(t), &gitserver.LFS{Password: "temporary"}
	repo, server, storage := w.repository(), gitserver.StartSSH(t, w.repos), w.https(&gitserver.HTTPS{LFS: lfs})
	w.open([]*gitserver.HTTPS{storage}, loopback(server.Address()))
	ask := checkout.Request{
		URL: server.URL(repo), Revision: repo.CommitFiles("main", map[string]string{".gitattributes": lfsAttributes, "a.bin": lfs.Pointer("a", "a")}),
		Credential: &checkout.Credential{SSHKey: server.Key(), KnownHosts: server.KnownHosts()},
	}
	if err := w.failure(ask, checkout.Failed); !strings.Contains(err.Error(), "no Git LFS over ssh") {
		t.Errorf("the error is %v", err)
	}
	const basicTemporary = "Basic eDp0ZW1wb3Jhcnk="
	script := fmt.Sprintf(`#!/bin/sh
[ "$*" = "%s download" ] && echo '{"href": "%s/info/lfs", "header": {"Authorization": "%s"}}'`, repo.Dir(), storage.URL(repo.Name), basicTemporary)
	if err := os.WriteFile(w.repos+"/git-lfs-authenticate", []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	if got := content(t, w.mustGet(ask), "a.bin"); got != "a" {
		t.Errorf("the file has %q", got)
	}
}
