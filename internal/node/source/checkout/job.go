package checkout

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// job is the work on one checkout: a folder beneath jobs, and what is known so far.
//
//	jobs/NAME            root's, 0711
//	  gitconfig ssh_config known_hosts ca.pem   root's, readable
//	  home               root's, empty
//	  keys               the socket of the ssh key, while it is served
//	  work               git's own: the temporary files, and
//	  work/tree          the repository
type job struct {
	store          *Store
	path           string
	remote         remote
	revision       string
	credential     *Credential
	url            string // as the server answers to it
	addresses      []netip.Addr
	credentialUsed atomic.Bool // the server asked for the credential
	sawDiskFull    atomic.Bool // the disk was seen to be full
	order          int         // among all flights of the store
	phase          atomic.Pointer[string]
	bytes          atomic.Int64
}

func (j *job) dir(name string) string { return filepath.Join(j.path, name) }

func (j *job) setPhase(phase string) { j.phase.Store(&phase) }

// prepare resolves the address and lays out the folder.
func (j *job) prepare(ctx context.Context) error {
	j.setPhase(PhaseResolving)
	c := &j.store.config
	var err error
	// With a proxy it is the proxy that looks names up, and decides.
	_, literal := j.remote.literal()
	if j.remote.transport == overSSH || c.Proxy == "" || literal {
		if j.addresses, err = c.Network.resolve(ctx, j.remote); err != nil {
			if cause := context.Cause(ctx); cause != nil {
				return cause
			}
			return err
		}
	}
	if j.path, err = os.MkdirTemp(filepath.Join(c.Root, jobsDir), "job-"); err != nil {
		return storageError("make a folder for the checkout", err)
	}
	return storageError("prepare the checkout", j.writeFiles())
}

func (j *job) writeFiles() error {
	c := &j.store.config
	// git passes through; what is in here is no secret.
	if err := os.Chmod(j.path, 0o711); err != nil {
		return err
	}
	if err := os.Mkdir(j.dir("home"), 0o555); err != nil {
		return err
	}
	files := map[string][]byte{"gitconfig": []byte(j.gitConfig())}
	if len(c.CA) > 0 {
		files["ca.pem"] = caBundle(c.CA)
	}
	if j.remote.transport == overSSH {
		files["ssh_config"] = []byte(j.sshConfig(j.addresses[0]))
		files["known_hosts"] = j.credential.KnownHosts
	}
	for name, content := range files {
		if err := os.WriteFile(j.dir(name), content, 0o644); err != nil {
			return err
		}
	}
	if err := errors.Join(os.Mkdir(j.dir("work"), 0o755), os.Lchown(j.dir("work"), c.User, c.Group)); err != nil {
		return err
	}
	// A repository is these: `git init` would be a process more.
	return thread.RunAsUser(c.User, c.Group, func() error {
		git := j.dir("work/tree/.git/")
		return errors.Join(os.MkdirAll(git+"/objects", 0o755), os.Mkdir(git+"/refs", 0o755),
			os.WriteFile(git+"/HEAD", []byte("ref: refs/heads/checkout\n"), 0o644),
			os.WriteFile(git+"/config", []byte(repositoryConfig), 0o644))
	})
}

// systemCertificates is where Debian, Alpine and others have all that they trust.
const systemCertificates = "/etc/ssl/certs/ca-certificates.crt"

// caBundle are the certificates of the system and ours: git's setting replaces the
// system's instead of adding to them.
func caBundle(ca []byte) []byte {
	// A system without the file trusts ours alone.
	system, _ := os.ReadFile(systemCertificates)
	return append(append(system, '\n'), ca...)
}

// gitConfig is the configuration of every run of the job. A file rather than
// arguments: a proxy's address may hold a password. The repository's own
// configuration is the few lines of layOut, and no content can reach it.
func (j *job) gitConfig() string {
	c := &j.store.config
	var b strings.Builder
	set := func(section, name, value string) {
		_, _ = fmt.Fprintf(&b, "[%s]\n\t%s = \"%s\"\n", section, name, value)
	}
	b.WriteString(fixedConfig)
	if j.remote.transport == overHTTPS && j.credential != nil {
		host, _, _ := strings.Cut(strings.TrimPrefix(j.remote.url, "https://"), "/")
		set(`credential "https://`+host+`"`, "helper", credentialHelper) // and for no proxy
	}
	set("http", "proxy", c.Proxy)
	// Left to itself, a curl with GnuTLS reads the system's certificates and then every file
	// of the folder that they lie in, which have the same once more: 30 ms of a processor for
	// each connection. So git is shown a folder that is empty.
	if _, err := os.Stat(systemCertificates); err == nil {
		set("http", "sslCAInfo", systemCertificates)
		set("http", "sslCAPath", j.dir("home"))
	}
	if len(c.CA) > 0 {
		set("http", "sslCAInfo", j.dir("ca.pem")) // the last one counts
	}
	if j.remote.transport == overSSH {
		set("core", "sshCommand", "ssh -F "+j.dir("ssh_config"))
	}
	if _, literal := j.remote.literal(); !literal && len(j.addresses) > 0 {
		var all []string
		for _, a := range j.addresses {
			text := a.String()
			if a.Is6() {
				text = "[" + text + "]"
			}
			all = append(all, text)
		}
		set("http", "curloptResolve", fmt.Sprintf("%s:%d:%s", j.remote.host, j.remote.port, strings.Join(all, ",")))
	}
	return b.String()
}

// fixedConfig is what differs from git's own defaults: no other configuration is read.
const fixedConfig = `
[core]
	hooksPath = /dev/null
	protectHFS = true
	# A log names who moved HEAD, and git would look this host's name up for it.
	logAllRefUpdates = false
	# A file beyond this is never in memory as a whole: otherwise only files much smaller
	# than Limits.Memory could be fetched.
	bigFileThreshold = 16m
[http]
	# A redirect would lead past the address that was checked. Alternates that a server of
	# the old protocol names count as redirects.
	followRedirects = false
	emptyAuth = false
	lowSpeedLimit = 1
	lowSpeedTime = 60
[ssh]
	variant = ssh
[transfer]
	fsckObjects = true
[fetch]
	# One pack instead of a file for each object: files are counted.
	unpackLimit = 1
[pack]
	threads = 1
[index]
	threads = 1
# Old tools wrote these into histories that are in use to this day; none of them changes
# what a checkout writes.
[fetch "fsck"]
	badDate = ignore
	badDateOverflow = ignore
	badEmail = ignore
	badTimezone = ignore
	missingEmail = ignore
	missingNameBeforeEmail = ignore
	missingSpaceBeforeDate = ignore
	missingSpaceBeforeEmail = ignore
	zeroPaddedDate = ignore
	zeroPaddedFilemode = ignore
	badFilemode = ignore
	extraHeaderEntry = ignore
	badTagName = ignore
	missingTaggerEntry = ignore
`

// sshConfig pins the server's address and its key, and offers our key alone.
func (j *job) sshConfig(address netip.Addr) string {
	alias := j.remote.host
	if j.remote.port != 22 {
		// The form that known_hosts has for a port of its own.
		alias = "[" + alias + "]:" + strconv.Itoa(int(j.remote.port))
	}
	return fmt.Sprintf(`HostName %s
HostKeyAlias %s
UserKnownHostsFile %s
IdentityAgent %s
`, address, alias, j.dir("known_hosts"), j.dir("keys")) + fixedSSHConfig
}

// fixedSSHConfig is what differs from ssh's own defaults: no other configuration is read.
const fixedSSHConfig = `
GlobalKnownHostsFile /dev/null
StrictHostKeyChecking yes
IdentityFile none
PreferredAuthentications publickey
BatchMode yes
ConnectTimeout 30
ServerAliveInterval 15
ServerAliveCountMax 4
LogLevel ERROR
`
