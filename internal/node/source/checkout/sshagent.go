package checkout

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/panics"
)

// signer signs for the ssh of one job. The private key stays in this process: ssh
// gets signatures over a socket that speaks the protocol of ssh-agent.
type signer struct {
	path      string
	listener  *net.UnixListener
	serving   sync.WaitGroup
	ring      signOnlyKeyring
	namespace string // the pid namespace of the processes that may ask
}

// signOnlyKeyring is a key ring that notes its use and takes no changes.
type signOnlyKeyring struct {
	agent.ExtendedAgent
	used *atomic.Bool
}

// Sign implements agent.Agent.
func (s signOnlyKeyring) Sign(key ssh.PublicKey, data []byte) (*ssh.Signature, error) {
	s.used.Store(true)
	return s.ExtendedAgent.Sign(key, data)
}

// SignWithFlags implements agent.ExtendedAgent: RSA keys sign with SHA-2 by it.
func (s signOnlyKeyring) SignWithFlags(key ssh.PublicKey, data []byte, flags agent.SignatureFlags) (*ssh.Signature, error) {
	s.used.Store(true)
	return s.ExtendedAgent.SignWithFlags(key, data, flags)
}

// Add, Remove, RemoveAll and Lock would change the ring.
func (signOnlyKeyring) Add(agent.AddedKey) error       { return errReadOnlyKeyring }
func (signOnlyKeyring) Remove(ssh.PublicKey) error     { return errReadOnlyKeyring }
func (signOnlyKeyring) RemoveAll() error               { return errReadOnlyKeyring }
func (signOnlyKeyring) Lock([]byte) error              { return errReadOnlyKeyring }
func (signOnlyKeyring) Unlock([]byte) error            { return errReadOnlyKeyring }
func (signOnlyKeyring) Signers() ([]ssh.Signer, error) { return nil, errReadOnlyKeyring }

var errReadOnlyKeyring = errors.New("this key ring does not change")

// serveKey makes the socket in a folder of the job, for the user that runs ssh.
func serveKey(dir string, uid, gid int, c *Credential, used *atomic.Bool) (*signer, error) {
	key, err := ssh.ParseRawPrivateKey(c.SSHKey)
	if err != nil {
		// The parser's error may quote the key.
		message := "the Secret's ssh-privatekey cannot be read"
		if _, encrypted := errors.AsType[*ssh.PassphraseMissingError](err); encrypted {
			message = "the Secret's ssh-privatekey has a passphrase: store it without one"
		}
		return nil, newError(AuthRefused, message)
	}
	ring, ok := agent.NewKeyring().(agent.ExtendedAgent)
	if !ok {
		return nil, newError(Failed, "the key ring cannot sign")
	}
	if err := ring.Add(agent.AddedKey{PrivateKey: key}); err != nil {
		return nil, newError(AuthRefused, "the Secret's ssh-privatekey is of a kind that ssh cannot use")
	}
	s := &signer{path: filepath.Join(dir, "keys"), ring: signOnlyKeyring{ring, used}}
	s.listener, err = net.ListenUnix("unix", &net.UnixAddr{Name: s.path, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("make the socket of the ssh key: %w", err)
	}
	if err := errors.Join(os.Chmod(s.path, 0o600), os.Lchown(s.path, uid, gid)); err != nil {
		_ = s.listener.Close()
		return nil, fmt.Errorf("give the socket of the ssh key away: %w", err)
	}
	return s, nil
}

func (s *signer) serve() {
	for {
		conn, err := s.listener.AcceptUnix()
		if err != nil {
			return
		}
		if s.isJobPeer(conn) {
			// It returns when ssh closes the connection, at the latest with its process.
			_ = panics.Catch(func() error { return agent.ServeAgent(s.ring, conn) })
		}
		_ = conn.Close()
	}
}

// start tells the signer which process its job is, and has it answer.
func (s *signer) start(pid int) {
	// Without an answer no peer is of the job.
	s.namespace, _ = os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", pid))
	s.serving.Go(s.serve)
}

// isJobPeer says whether a peer belongs to the job: another tenant's git runs as the same
// user, in another pid namespace.
func (s *signer) isJobPeer(conn *net.UnixConn) bool {
	raw, err := conn.SyscallConn()
	if err != nil {
		return false
	}
	var cred *unix.Ucred
	var failed error
	if err := raw.Control(func(fd uintptr) {
		cred, failed = unix.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, unix.SO_PEERCRED)
	}); err != nil || failed != nil {
		return false
	}
	theirs, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", cred.Pid))
	return err == nil && theirs == s.namespace
}

func (s *signer) close() {
	_ = s.listener.Close()
	s.serving.Wait()
	_ = os.Remove(s.path)
}
