package checkout

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io"
	"net/url"
	"os"
	"slices"
	"strings"
)

// defaultUsername is a user name that GitHub, GitLab and Gitea accept with a token.
const defaultUsername = "x-access-token"

// Credential holds the values of a tenant's Secret. It is redacted when printed or marshaled.
type Credential struct {
	Token      string // https; takes precedence over Password
	Username   string // https; defaults to "x-access-token"
	Password   string
	SSHKey     []byte // ssh: a private key in PEM or OpenSSH format, without passphrase
	KnownHosts []byte // ssh: known_hosts lines for the server
}

// Format implements fmt.Formatter and redacts the credential for every verb.
func (c Credential) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, redacted) }

// MarshalText redacts the credential in JSON, YAML and slog output.
func (c Credential) MarshalText() ([]byte, error) { return []byte(redacted), nil }

func (c *Credential) username() string {
	return cmp.Or(c.Username, defaultUsername)
}

func (c *Credential) password() string {
	return cmp.Or(c.Token, c.Password)
}

// Size limits in bytes. A Secret can hold longer values, but no server accepts them, and git would
// fail without a useful message.
const (
	maxUsername = 1 << 10
	maxPassword = 16 << 10
	maxKey      = 64 << 10
)

// validate checks that c, which may be nil, can be used with the transport.
func (c *Credential) validate(t transport) error {
	switch {
	case t == overSSH && c == nil:
		return newError(AuthRefused, "an ssh address needs a Secret with ssh-privatekey and known_hosts")
	case c == nil:
		return nil
	case t == overSSH && !c.hasSSHKeys():
		return newError(AuthRefused, "the Secret has no ssh-privatekey or no known_hosts, which an ssh address needs")
	case t == overHTTPS && c.password() == "":
		return newError(AuthRefused, "the Secret has no token and no password, which an https address needs")
	case c.isTooLong():
		return newError(AuthRefused, fmt.Sprintf("a value of the Secret is too long: no server accepts a username of more than %d bytes, a token or password of more than %d, an ssh-privatekey or known_hosts of more than %d",
			maxUsername, maxPassword, maxKey))
	case t == overHTTPS && strings.Contains(c.username(), ":"):
		return newError(AuthRefused, "the Secret's username has a colon, which https cannot send: remove it")
	case t == overHTTPS && strings.ContainsAny(c.username()+c.password(), "\n\r\x00"):
		return newError(AuthRefused, "the Secret's username, token or password has a line break or a NUL: remove it")
	}
	return nil
}

func (c *Credential) hasSSHKeys() bool { return len(c.SSHKey) > 0 && len(c.KnownHosts) > 0 }

// isTooLong reports whether any value exceeds its size limit.
func (c *Credential) isTooLong() bool {
	longestPassword := max(len(c.Token), len(c.Password))
	longestKey := max(len(c.SSHKey), len(c.KnownHosts))
	return len(c.Username) > maxUsername || longestPassword > maxPassword || longestKey > maxKey
}

// credentialHelper is a git credential helper that prints the content of file descriptor 3. The
// trailing ":" is a shell no-op that absorbs the action argument that git appends.
const credentialHelper = "!cat <&3; :"

// helperPipe returns the read end of a pipe that holds the credential in the credential helper
// format. This keeps the credential out of files, command lines and environments.
func (c *Credential) helperPipe() (*os.File, error) {
	read, write, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer write.Close()
	// This cannot block: validate limits the values to less than the pipe's capacity.
	_, err = fmt.Fprintf(write, "username=%s\npassword=%s\n", c.username(), c.password())
	return read, err
}

// secrets returns the strings to redact from output: each value verbatim, URL-escaped and in Basic
// authentication encoding. They are sorted longest first, so that redacting one never leaves part
// of another visible.
func (c *Credential) secrets() []string {
	if c == nil {
		return nil
	}
	var all []string
	for _, s := range []string{c.Token, c.Password, c.Username} {
		// Redacting a value of one or two characters would mangle the message, and the gaps would
		// reveal the value.
		if len(s) < 3 {
			continue
		}
		all = append(all, s, url.QueryEscape(s), url.PathEscape(s),
			base64.StdEncoding.EncodeToString([]byte(c.username()+":"+s)))
	}
	slices.SortFunc(all, func(a, b string) int { return len(b) - len(a) })
	return slices.Compact(all)
}

// digest returns a hash that identifies the credential without retaining it. salt is random per
// Store, so the hash is useless outside this process.
func (c *Credential) digest(salt []byte) string {
	if c == nil {
		return ""
	}
	h := sha256.New()
	h.Write(salt)
	for _, part := range [][]byte{[]byte(c.username()), []byte(c.password()), c.SSHKey, c.KnownHosts} {
		_, _ = fmt.Fprintf(h, "%d:", len(part))
		h.Write(part)
	}
	return hex.EncodeToString(h.Sum(nil))
}
