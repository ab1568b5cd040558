package cli

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/datalayer/node-mounts/internal/cli/awsconfig"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// maxCredentialBytes is larger than any real credential.
const maxCredentialBytes = 64 << 10

const exportCredentialsHint = "`aws configure export-credentials | node-mounts secret … -f -` works with any AWS login method"

// notOnlyToken matches a line of a .env file, or a quote. A token may contain "=" too: Atlassian's have one after mixed
// case, and Base64 ends with one.
var notOnlyToken = regexp.MustCompile(`^([A-Z_][A-Z0-9_]*|[a-z_][a-z0-9_]*|\w*(?i:token))=[^=]|["']`)

// credentialFlags holds the flags that locate a credential.
type credentialFlags struct {
	file, format, region, endpoint, sshKey, knownHosts string

	anonymous, requesterPays bool
	sseKMSKeyID              string
}

func (c *credentialFlags) hasSSHFlags() bool { return c.sshKey != "" || c.knownHosts != "" }

// hasSigningFlags reports whether a flag is set that makes sense only for signed S3 requests.
func (c *credentialFlags) hasSigningFlags() bool { return c.sseKMSKeyID != "" || c.requesterPays }

func (c *credentialFlags) hasBucketFlags() bool {
	hasLocation := c.region != "" || c.endpoint != ""
	return hasLocation || c.anonymous || c.hasSigningFlags()
}

// readCredential returns the decoded text of a file, or of stdin if file is "-".
func readCredential(stdin io.Reader, file string) ([]byte, error) {
	in := stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, cmdline.WithHint(err, "pass a readable file")
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, maxCredentialBytes+1))
	if len(text) > maxCredentialBytes {
		return nil, fmt.Errorf("%s is larger than %d KiB, too large for a credential", file, maxCredentialBytes>>10)
	}
	return usertext.Decode(text), err
}

// readBucket returns the Secret data for a bucket, from -f or from the sources that the AWS CLI
// uses.
func (c *credentialFlags) readBucket(cmd *cobra.Command, _ string) (map[string][]byte, error) {
	if c.hasSSHFlags() {
		return nil, cmdline.Usage(errors.New("--ssh-key and --known-hosts do not apply to a bucket"), "")
	}
	wantsSigning := c.file != "" || c.hasSigningFlags()
	if c.anonymous && wantsSigning {
		return nil, cmdline.Usage(errors.New("--anonymous cannot be combined with -f, --sse-kms-key-id or --requester-pays, which are for signed requests"), "")
	}
	found, err := c.locateBucket(cmd)
	if err != nil {
		return nil, err
	}
	found[awscreds.KeySSEKMSKeyID] = c.sseKMSKeyID
	if c.requesterPays {
		found[awscreds.KeyRequesterPays] = "true"
	}
	hasKeys := found[awscreds.KeyAccessKeyID] != "" && found[awscreds.KeySecretAccessKey] != ""
	if !c.anonymous && !hasKeys {
		return nil, cmdline.WithHint(errors.New("no credentials found in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in ~/.aws/credentials"), exportCredentialsHint)
	}
	data := map[string][]byte{}
	for key, value := range found {
		if value = usertext.Value(value); value != "" {
			data[key] = []byte(value)
		}
	}
	session, err := awscreds.Parse(secret.NewData(data), "credential")
	if err != nil {
		return nil, err
	}
	if !session.Expiration.IsZero() && time.Now().After(session.Expiration) {
		return nil, cmdline.WithHint(fmt.Errorf("the session expired at %s", session.Expiration.UTC().Format(time.RFC3339)), "log in again")
	}
	return data, nil
}

// locateBucket returns a bucket's keys, region and endpoint, by their keys in the Secret.
func (c *credentialFlags) locateBucket(cmd *cobra.Command) (map[string]string, error) {
	var given awsconfig.Profile
	if c.file != "" {
		text, err := readCredential(cmd.InOrStdin(), c.file)
		if err != nil {
			return nil, err
		}
		if given, err = awsconfig.Parse(text, cmp.Or(c.format, awsconfig.FormatOf(c.file))); err != nil {
			return nil, cmdline.WithHint(err, "correct it, or name its format with --file-format. "+exportCredentialsHint)
		}
	}
	profile, err := awsconfig.Load(given)
	if err != nil {
		return nil, err
	}
	found := profile.Keys
	if c.anonymous {
		found = map[string]string{awscreds.KeyAnonymous: "true"}
		profile.Region = "" // it says nothing about a public bucket
	}
	found[awscreds.KeyRegion] = cmp.Or(c.region, profile.Region)
	found[awscreds.KeyEndpointURL] = profile.Endpoint
	if cmd.Flags().Changed("endpoint-url") { // an empty one selects AWS
		found[awscreds.KeyEndpointURL] = c.endpoint
	}
	return found, nil
}

// readRepository returns the Secret data for a git repository.
func (c *credentialFlags) readRepository(cmd *cobra.Command, source string) (map[string][]byte, error) {
	if c.hasBucketFlags() {
		return nil, cmdline.Usage(errors.New("--region, --endpoint-url, --anonymous, --sse-kms-key-id and --requester-pays do not apply to a repository"), "")
	}
	if !strings.HasPrefix(source, "https://") {
		return c.readSSH(cmd)
	}
	if c.hasSSHFlags() {
		return nil, cmdline.Usage(errors.New("an HTTPS URL needs a token: omit --ssh-key and --known-hosts, or use the SSH URL"), "")
	}
	text, err := c.readToken(cmd)
	if err != nil {
		return nil, err
	}
	data := map[string][]byte{}
	for line := range bytes.Lines(text) { // the output format of `git credential fill`
		key, value, _ := bytes.Cut(bytes.TrimSpace(line), []byte("="))
		if k := string(key); k == "username" || k == "password" {
			data[k] = value
		}
	}
	if len(data["password"]) > 0 {
		return data, nil
	}
	token := bytes.TrimSpace(text)
	isURL := bytes.Contains(token, []byte("://")) // a line of ~/.git-credentials
	if len(token) == 0 || isURL || bytes.ContainsAny(token, " \n\x00") {
		return nil, cmdline.WithHint(errors.New("the input is not a token"), "pass only the token, or the output of `git credential fill`")
	}
	if notOnlyToken.Match(token) {
		return nil, cmdline.WithHint(errors.New("the input has a variable's name or quotes, not only a token"), "pass only the token")
	}
	return map[string][]byte{"token": token}, nil
}

// readToken prompts for a token on a terminal, and otherwise reads it from -f or standard input.
func (c *credentialFlags) readToken(cmd *cobra.Command) ([]byte, error) {
	in, isTerminal := terminalInput(cmd)
	if c.file != "" || !isTerminal {
		return readCredential(cmd.InOrStdin(), cmp.Or(c.file, "-"))
	}
	fmt.Fprint(cmd.ErrOrStderr(), "Token (input is hidden): ")
	defer fmt.Fprintln(cmd.ErrOrStderr())
	return term.ReadPassword(int(in.Fd()))
}

// terminalInput returns the command's standard input, and whether that is a terminal.
func terminalInput(cmd *cobra.Command) (*os.File, bool) {
	in, isFile := cmd.InOrStdin().(*os.File)
	return in, isFile && term.IsTerminal(int(in.Fd()))
}

// readSSH returns the Secret data for a repository with an SSH URL.
func (c *credentialFlags) readSSH(cmd *cobra.Command) (map[string][]byte, error) {
	if c.sshKey == "" || c.file != "" {
		return nil, cmdline.Usage(errors.New("an SSH URL needs a key: pass --ssh-key and omit -f"), "")
	}
	home, _ := os.UserHomeDir()
	key, err := readCredential(cmd.InOrStdin(), c.sshKey)
	if err != nil {
		return nil, err
	}
	hosts, err := readCredential(cmd.InOrStdin(), cmp.Or(c.knownHosts, filepath.Join(home, ".ssh", "known_hosts")))
	if err != nil {
		return nil, err
	}
	return map[string][]byte{"ssh-privatekey": key, "known_hosts": hosts}, nil
}
