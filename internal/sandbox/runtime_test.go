package sandbox_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

// echo stands in for sandboxd here. test/e2e has the real one, and the Python client.

const podUID = "6f1c2f0e-8d0b-4c57-9a53-0c1d2e3f4a5b"

func writeFile(t *testing.T, content string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(file, []byte(content), 0o755))
	return file
}

func TestTheRuntimeStartsOnlyWithTheDigestOfItsPodsToken(t *testing.T) {
	volume, dir, state := volumeWith(t, statusfile.Status{}), t.TempDir(), t.TempDir()
	key := strings.Repeat("k", 32) + "\n"
	initialize := func(key, uid string) process {
		return startProcess(t, volume, nil, "runtime", "init", "--dir", dir, "--token-key-file", writeFile(t, key), "--pod-uid", uid)
	}
	start := func() process {
		return startProcess(t, volume, nil, "runtime", "start", "--dir", dir, "--state-dir", state, "--", "echo", "--own")
	}
	initialize("password", podUID).exits(2, "fewer than 32 characters")
	initialize(key, "$(POD_UID)").exits(2, "is not a UID")
	start().exits(2, "run `runtime init`")

	initialize(key, podUID).exits(0, "")
	const digest = "47dea0a754188f249c5e5444db1f30fc7ebceed9877478f4f9d9e114be7b3c37" // from Python's hmac and hashlib
	start().exits(0, "--root-dir="+state+"/workdir --auth-token-sha256="+digest+" --own")

	// A restart keeps the workdir, unless sandboxd could not start with it.
	for before, want := range map[string]string{dir: dir, "/unmounted": volume} {
		must(t, os.Remove(state+"/workdir"))
		must(t, os.Symlink(before, state+"/workdir"))
		start().exits(0, "")
		if root, err := os.Readlink(state + "/workdir"); root != want {
			t.Errorf("the root %s has become %q, %v", before, root, err)
		}
	}
}

func TestACommandOfTheRuntimeGetsTheMountsAndTheKeysOfItsMoment(t *testing.T) {
	s, secrets, state := start(t, t.TempDir()), &agenttest.Secrets{}, t.TempDir()
	s.N.Secrets, s.N.Policy.Credentials, s.N.Policy.EnabledKinds[grant.KindSecret] = &secret.Reader{Source: secrets}, true, true
	s.N.Restart()
	volume := s.VolumePath()
	run := func(script string, args ...string) process {
		env := []string{"NODE_MOUNTS_VOLUME=" + volume, "NODE_MOUNTS_STATE_DIR=" + state, "NODE_MOUNTS_COMMAND=" + script, "HOME=" + volume + "/ada", "KEY=own"}
		return startProcess(t, volume, env, slices.Concat([]string{"runtime", "run"}, args)...)
	}
	const show = `echo "$PWD $HOME $KEY ${BINARY-unset} ${LARGE-unset} ${NODE_MOUNTS_COMMAND-unset}"; exit 7`
	run(show, "--workdir=ada", "--marker=7f").exits(1, "error: 7f: ")

	s.mounts("other")
	run(show, "--workdir=other", "keys").exits(1, "error: not started: keys is not mounted")
	run(show).exits(7, state+"/work "+state+"/home own ")

	secrets.Put(s.Pod, "keys", map[string][]byte{"KEY": []byte("secret"), "BINARY": {0}, "LARGE": []byte(strings.Repeat("x", 128<<10))})
	s.Grant(grant.Mount{Kind: grant.KindHome, Source: "home/users/ada", Target: "ada"}, grant.Mount{Kind: grant.KindSecret, Source: "keys", Target: "keys"})
	s.MustReport(grant.StateReady, []string{"ada", "keys"}, nil)
	run(show, "--workdir=ada").exits(7, volume+"/ada "+volume+"/ada secret unset unset unset\n")
	run(show, "--workdir=ada", "--keep=KEY", "--chdir=/usr").exits(7, "/usr "+volume+"/ada own ")
	if root, err := os.Readlink(state + "/workdir"); root != volume+"/ada" {
		t.Errorf("the root of sandboxd is %q, %v", root, err)
	}
}
