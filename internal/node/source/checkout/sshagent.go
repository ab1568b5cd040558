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

	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// signer is the ssh-agent of one job. The private key stays in this process, and ssh requests
// signatures over a Unix socket.
type signer struct {
	path      string
	listener  *net.UnixListener
	serving   sync.WaitGroup
	ring      signOnlyKeyring
	namespace string // the PID namespace whose processes may connect
}

// signOnlyKeyring is a read-only keyring that records whether it has signed anything.
type signOnlyKeyring struct {
	agent.ExtendedAgent
	used *atomic.Bool
}

// Sign implements agent.Agent.
func (s signOnlyKeyring) Sign(key ssh.PublicKey, data []byte) (*ssh.Signature, error) {
	s.used.Store(true)
	return s.ExtendedAgent.Sign(key, data)
}

// SignWithFlags implements agent.ExtendedAgent. RSA keys need it for SHA-2 signatures.
func (s signOnlyKeyring) SignWithFlags(key ssh.PublicKey, data []byte, flags agent.SignatureFlags) (*ssh.Signature, error) {
	s.used.Store(true)
	return s.ExtendedAgent.SignWithFlags(key, data, flags)
}

// The remaining methods would modify the keyring or expose its keys.
func (signOnlyKeyring) Add(agent.AddedKey) error       { return errReadOnlyKeyring }
func (signOnlyKeyring) Remove(ssh.PublicKey) error     { return errReadOnlyKeyring }
func (signOnlyKeyring) RemoveAll() error               { return errReadOnlyKeyring }
func (signOnlyKeyring) Lock([]byte) error              { return errReadOnlyKeyring }
func (signOnlyKeyring) Unlock([]byte) error            { return errReadOnlyKeyring }
func (signOnlyKeyring) Signers() ([]ssh.Signer, error) { return nil, errReadOnlyKeyring }

var errReadOnlyKeyring = errors.New("the keyring is read-only")

// serveKey creates the ssh-agent socket in the job directory dir, accessible only to uid.
// Connections are accepted once start is called.
func serveKey(dir string, uid, gid int, c *Credential, used *atomic.Bool) (*signer, error) {
	key, err := ssh.ParseRawPrivateKey(c.SSHKey)
	if err != nil {
		// The parser's error may quote the key.
		message := "the Secret's ssh-privatekey cannot be read: store the private key in the format of OpenSSH or PEM, not a .pub file or PuTTY's .ppk"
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
		return nil, newError(AuthRefused, "the Secret's ssh-privatekey has a key type that ssh cannot use")
	}
	s := &signer{path: filepath.Join(dir, "keys"), ring: signOnlyKeyring{ring, used}}
	s.listener, err = net.ListenUnix("unix", &net.UnixAddr{Name: s.path, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("create the ssh-agent socket: %w", err)
	}
	if err := os.Chmod(s.path, 0o600); err != nil {
		_ = s.listener.Close()
		return nil, fmt.Errorf("set the mode of the ssh-agent socket: %w", err)
	}
	if err := os.Lchown(s.path, uid, gid); err != nil {
		_ = s.listener.Close()
		return nil, fmt.Errorf("set the owner of the ssh-agent socket: %w", err)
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
			// ServeAgent returns when ssh closes the connection or exits.
			_ = panics.Catch(func() error { return agent.ServeAgent(s.ring, conn) })
		}
		_ = conn.Close()
	}
}

// start begins to serve the processes in the PID namespace of pid.
func (s *signer) start(pid int) {
	// If this fails, namespace stays empty and every peer is rejected.
	s.namespace, _ = os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", pid))
	s.serving.Go(s.serve)
}

// isJobPeer reports whether the peer of conn is in the job's PID namespace. The socket's
// permissions are not enough, because other tenants' git processes run as the same user.
func (s *signer) isJobPeer(conn *net.UnixConn) bool {
	raw, err := conn.SyscallConn()
	if err != nil {
		return false
	}
	var cred *unix.Ucred
	var credErr error
	err = raw.Control(func(fd uintptr) {
		cred, credErr = unix.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err != nil || credErr != nil {
		return false
	}
	peerNamespace, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", cred.Pid))
	return err == nil && peerNamespace == s.namespace
}

func (s *signer) close() {
	_ = s.listener.Close()
	s.serving.Wait()
	_ = os.Remove(s.path)
}
