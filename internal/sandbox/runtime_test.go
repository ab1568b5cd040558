package sandbox_test

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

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

// newKeyPair returns a private key, and its public key in the PEM format.
func newKeyPair(t *testing.T, bits int) (*rsa.PrivateKey, string) {
	t.Helper()
	private, err := rsa.GenerateKey(rand.Reader, bits)
	must(t, err)
	public, err := x509.MarshalPKIXPublicKey(private.Public())
	must(t, err)
	return private, string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}))
}

// publishedToken decrypts a termination message as docs/design/tenancy.md#the-token describes it.
func publishedToken(t *testing.T, terminationLog string, key *rsa.PrivateKey) string {
	t.Helper()
	message, err := os.ReadFile(terminationLog)
	must(t, err)
	encrypted, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(string(message), "sandboxd-token:"))
	must(t, err)
	token, err := rsa.DecryptOAEP(sha256.New(), nil, key, encrypted, []byte("sandboxd "+podUID))
	must(t, err)
	return hex.EncodeToString(token)
}

func TestTheRuntimeStartsOnlyWithTheDigestOfItsPodsToken(t *testing.T) {
	volume, dir, state := volumeWith(t, statusfile.Status{}), t.TempDir(), t.TempDir()
	private, key := newKeyPair(t, 2048)
	_, weakKey := newKeyPair(t, 1024)
	terminationLog := writeFile(t, "")
	initialize := func(key, uid string) process {
		return startProcess(t, volume, nil, "runtime", "init", "--dir", dir, "--public-key-file", writeFile(t, key), "--pod-uid", uid,
			"--termination-log", terminationLog)
	}
	start := func() process {
		return startProcess(t, volume, nil, "runtime", "start", "--dir", dir, "--state-dir", state, "--", "echo", "--own")
	}
	initialize("password", podUID).exits(2, "not in the PEM format")
	initialize(weakKey, podUID).exits(2, "at least 2048 bits")
	initialize(key+strings.ReplaceAll(key, "PUBLIC", "PRIVATE"), podUID).exits(2, "contains a private key")
	initialize(key, "$(POD_UID)").exits(2, "is not a UID")
	start().exits(2, "run `runtime init`")

	// The init container runs again after a restart of the node.
	var previous string
	for range 2 {
		initialize(key, podUID).exits(0, "")
		token := publishedToken(t, terminationLog, private)
		if token == previous {
			t.Error("the token is not random")
		}
		previous = token
		start().exits(0, fmt.Sprintf("--root-dir=workdir --auth-token-sha256=%x --own", sha256.Sum256([]byte(token))))
	}
	must(t, os.Remove(terminationLog))
	initialize(key, podUID).exits(1, "set --termination-log")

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

func TestOnlyAKeptHomeHasItsCachesOnThePodsDisk(t *testing.T) {
	for _, c := range []struct{ kept, variable, home, saved string }{
		{kept: "agent", variable: "agent", home: "agent", saved: "0"},
		{kept: "agent", variable: "unmounted", home: "agent", saved: "0"},
		{kept: "agent", variable: "ada", home: "ada", saved: "2"},
		{variable: "agent", home: "agent", saved: "2"},
	} {
		volume := volumeWith(t, statusfile.Status{Mounted: []string{"ada", "agent"}, Home: c.kept})
		must(t, os.Mkdir(volume+"/"+c.home, 0o755))
		const script = `mkdir -p ~/.cache/pip ~/.npm && touch ~/.cache/pip/a ~/.npm/b && echo "$HOME" $(find ~ -type f | wc -l)`
		env := []string{"NODE_MOUNTS_VOLUME=" + volume, "NODE_MOUNTS_STATE_DIR=" + t.TempDir(), "NODE_MOUNTS_COMMAND=" + script, "HOME=" + volume + "/" + c.variable}
		startProcess(t, volume, env, "runtime", "run").exits(0, volume+"/"+c.home+" "+c.saved+"\n")
	}
}

func TestACommandIsFollowedByItsTimeoutAndItsFullCopies(t *testing.T) {
	volume, state := volumeWith(t, statusfile.Status{Mounted: []string{"app"}}), t.TempDir()
	must(t, os.Mkdir(volume+"/app", 0o755))
	must(t, unix.Mount("test", volume+"/app", "tmpfs", 0, "size=8m"))
	run := func(script, monitor string) process {
		env := []string{"NODE_MOUNTS_VOLUME=" + volume, "NODE_MOUNTS_STATE_DIR=" + state, "NODE_MOUNTS_COMMAND=" + script, "NODE_MOUNTS_MONITOR=" + monitor}
		return startProcess(t, volume, env, "runtime", "run", "--workdir=app", "--marker=7f", "--truncate")
	}
	const monitor = `{"timeoutSeconds": 1000, "copies": ["app"]}`
	run(`echo "<${NODE_MOUNTS_MONITOR-unset}>"`, monitor).exits(0, "<unset>")
	run("cat /dev/zero >large; exit 3", monitor).exits(3, "No space left on device\n"+`7f{"full":["app"]}`)

	// A client that has not asked gets no report.
	unmonitored := run("true", "")
	if output, err := io.ReadAll(unmonitored.output); len(output) > 0 || err != nil {
		t.Errorf("the output is %q, %v", output, err)
	}
	unmonitored.exits(0, "")

	const killed = -1
	run("sleep 1000 & sleep 1000", `{"timeoutSeconds": 0.1}`).exits(killed, `7f{"timedOut":true}`)
}

func TestACommandEndsOnlyOnceItsOutputHasBeenRead(t *testing.T) {
	volume, state := volumeWith(t, statusfile.Status{}), t.TempDir()
	run := func(script string) process {
		env := []string{"NODE_MOUNTS_VOLUME=" + volume, "NODE_MOUNTS_STATE_DIR=" + state, "NODE_MOUNTS_COMMAND=" + script}
		return startProcess(t, volume, env, "runtime", "run")
	}
	const size = 30_000 // fits into a pipe
	unread := run(fmt.Sprintf("head -c %d /dev/zero; touch written; exit 3", size))
	run("until test -e written; do sleep 0.01; done; sleep 0.2").exits(0, "") // outlasts the first shell

	var exit unix.Siginfo
	must(t, unix.Waitid(unix.P_PID, unread.Process.Pid, &exit, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil))
	if exit.Signo != 0 {
		t.Error("it has exited with unread output, which sandboxd would drop")
	}
	if output, status := unread.finish(); len(output) != size || status != 3 {
		t.Errorf("it exits with %d after %d bytes", status, len(output))
	}
}
