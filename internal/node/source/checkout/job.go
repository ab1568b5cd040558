package checkout

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// job is the state of one clone or credential check. Its directory contains:
//
//	jobs/NAME      owned by root, mode 0711
//	  gitconfig, ssh_config, known_hosts, ca.pem    owned by root, world-readable
//	  home         owned by root, empty
//	  keys         the ssh-agent socket, while git runs
//	  work         owned by git's user; holds temporary files
//	  work/tree    the repository
type job struct {
	content

	store          *Store
	path           string
	pod            string // the first Pod that requested it; its limit and its reservation apply
	ticket         *ticket
	credential     *Credential
	asksHost       bool   // Request.AskHost
	url            string // remote.url, with ".git" appended if the server needs it
	addresses      []netip.Addr
	lfsSample      lfsSample
	placeholders   Placeholders
	credentialUsed atomic.Bool // the server requested the credential
	sawDiskFull    atomic.Bool // the disk was full at some point during the job
	space          *diskspace.Allocation
	expected       atomic.Pointer[usage] // the checkout's final size, while it is being written
	phase          atomic.Pointer[string]
	bytes          atomic.Int64
}

func (j *job) dir(name string) string { return filepath.Join(j.path, name) }

func (j *job) setPhase(phase string) { j.phase.Store(&phase) }

// prepare resolves the server's address and creates the job's directory.
func (j *job) prepare(ctx context.Context) error {
	j.setPhase(PhaseResolving)
	c := &j.store.config
	var err error
	// With a proxy, name resolution and address filtering are left to the proxy.
	_, literal := j.remote.literal()
	usesProxy := j.remote.transport == overHTTPS && c.Proxy != ""
	if !usesProxy || literal {
		j.addresses, err = c.Network.resolve(ctx, j.remote)
		if err != nil {
			if cause := context.Cause(ctx); cause != nil {
				return cause
			}
			return err
		}
	}
	j.path, err = j.store.cache.TempDir()
	if err != nil {
		return storageError("create a directory for the checkout", err)
	}
	return storageError("prepare the checkout", j.writeFiles())
}

// discard deletes the job's directory.
func (j *job) discard() {
	j.bytes.Store(0)
	j.expected.Store(nil)
	_ = j.space.Free(0, func() error {
		j.store.cache.Discard(j.path)
		return nil
	})
}

func (j *job) writeFiles() error {
	c := &j.store.config
	// git's user must be able to traverse the directory, which holds no secrets.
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
	if err := os.Mkdir(j.dir("work"), 0o755); err != nil {
		return err
	}
	if err := os.Lchown(j.dir("work"), c.User, c.Group); err != nil {
		return err
	}
	return j.asGitUser(j.initRepository)
}

func (j *job) asGitUser(call func() error) error {
	return thread.RunAsUser(j.store.config.User, j.store.config.Group, call)
}

// initRepository creates the empty repository directly, which saves running `git init`.
func (j *job) initRepository() error {
	git := j.dir("work/tree/.git/")
	if err := os.MkdirAll(git+"/objects", 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(git+"/refs", 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(git+"/HEAD", []byte("ref: refs/heads/checkout\n"), 0o644); err != nil {
		return err
	}
	return os.WriteFile(git+"/config", []byte(repositoryConfig), 0o644)
}

// systemCertificates is the system CA bundle on Debian, Alpine and others.
const systemCertificates = "/etc/ssl/certs/ca-certificates.crt"

// caBundle returns the system CA bundle followed by ca, because http.sslCAInfo replaces the system
// bundle instead of extending it.
func caBundle(ca []byte) []byte {
	// If the system has no bundle, only ca is trusted.
	system, _ := os.ReadFile(systemCertificates)
	return append(append(system, '\n'), ca...)
}

// gitConfig returns the global git configuration for all commands of the job. It goes into a file
// and not on the command line because the proxy URL may contain a password. The only other
// configuration is repositoryConfig, which fetched content cannot modify.
func (j *job) gitConfig() string {
	c := &j.store.config
	var b strings.Builder
	set := func(section, name, value string) {
		_, _ = fmt.Fprintf(&b, "[%s]\n\t%s = %s\n", section, name, quoteConfig(value))
	}
	b.WriteString(fixedConfig)
	if j.remote.transport == overHTTPS && j.credential != nil {
		host, _, _ := strings.Cut(strings.TrimPrefix(j.remote.url, "https://"), "/")
		set(`credential "https://`+host+`"`, "helper", credentialHelper) // scoped to the host, so that a proxy never gets it
	}
	set("http", "proxy", c.Proxy)
	// By default, curl with GnuTLS reads the system bundle and then every file in its directory,
	// which holds the same certificates again. That costs 30 ms of CPU per connection, so sslCAPath
	// points to an empty directory.
	if _, err := os.Stat(systemCertificates); err == nil {
		set("http", "sslCAInfo", systemCertificates)
		set("http", "sslCAPath", j.dir("home"))
	}
	if len(c.CA) > 0 {
		set("http", "sslCAInfo", j.dir("ca.pem")) // overrides the value above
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

// quoteConfig returns value in the syntax of git-config(1).
func quoteConfig(value string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`).Replace(value) + `"`
}

// fixedConfig holds the settings that differ from git's defaults. git reads no system or user
// configuration.
const fixedConfig = `
[core]
	hooksPath = /dev/null
	protectHFS = true
	# A reflog entry includes an identity, for which git would resolve this host's name.
	logAllRefUpdates = false
	# Stream larger files instead of loading them into memory. Otherwise only files much smaller
	# than Limits.Memory could be fetched.
	bigFileThreshold = 16m
	# The stack of each thread counts against Limits.Memory.
	preloadIndex = false
[http]
	# A redirect would bypass the address check. This also disables the alternates that a
	# server can name in the dumb HTTP protocol.
	followRedirects = false
	emptyAuth = false
	lowSpeedLimit = 1
	lowSpeedTime = 60
[ssh]
	variant = ssh
[transfer]
	fsckObjects = true
[fetch]
	# Keep the pack instead of unpacking it: loose objects would count against Limits.Inodes.
	unpackLimit = 1
[pack]
	threads = 1
[index]
	threads = 1
# Old tools wrote these defects into histories that are still in use. None of them affects
# the files that a checkout writes.
[fetch "fsck"]
	badDate = ignore
	badDateOverflow = ignore
	badEmail = ignore
	badName = ignore
	multipleAuthors = ignore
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

// sshConfig returns an ssh_config that pins the server's address and host key, and offers only the
// job's key.
func (j *job) sshConfig(address netip.Addr) string {
	alias := j.remote.host
	if j.remote.port != 22 {
		// known_hosts uses this form for a non-default port.
		alias = "[" + alias + "]:" + strconv.Itoa(int(j.remote.port))
	}
	return fmt.Sprintf(`HostName %s
HostKeyAlias %s
UserKnownHostsFile %s
IdentityAgent %s
`, address, alias, j.dir("known_hosts"), j.dir("keys")) + fixedSSHConfig
}

// fixedSSHConfig holds the settings that differ from ssh's defaults. ssh reads no other
// configuration.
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
