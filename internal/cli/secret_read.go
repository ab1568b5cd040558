package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/contract/secret"
)

// maxCredentialBytes is larger than any real credential.
const maxCredentialBytes = 64 << 10

const exportCredentialsHint = "`aws configure export-credentials | node-mounts secret … -f -` works with any AWS login method"

// credentialFlags holds the flags that locate a credential.
type credentialFlags struct {
	file, region, endpoint, sshKey, knownHosts string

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

// readCredential reads a file, or stdin if file is "-".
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
	return text, err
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
	found := map[string]string{awscreds.KeyAnonymous: "true"} // the profile's region says nothing about a public bucket
	if !c.anonymous {
		found = awsProfile()
	}
	if c.file != "" {
		text, err := readCredential(cmd.InOrStdin(), c.file)
		if err != nil {
			return nil, err
		}
		if err := parseAWSCredentials(text, found); err != nil {
			return nil, cmdline.WithHint(err, exportCredentialsHint)
		}
	}
	found[awscreds.KeyRegion] = cmp.Or(c.region, found[awscreds.KeyRegion])
	found[awscreds.KeyEndpointURL] = cmp.Or(c.endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"))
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
		if value != "" {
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

// awsProfile returns the credentials and region from the environment, or else from the AWS CLI's
// files. The map's keys are those of the Secret.
func awsProfile() map[string]string {
	home, _ := os.UserHomeDir()
	profile := cmp.Or(os.Getenv("AWS_PROFILE"), "default")
	configFile := cmp.Or(os.Getenv("AWS_CONFIG_FILE"), filepath.Join(home, ".aws", "config"))
	credentialsFile := cmp.Or(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), filepath.Join(home, ".aws", "credentials"))
	in := readINI(configFile, profile, "profile "+profile)
	maps.Copy(in, readINI(credentialsFile, profile))
	found := map[string]string{
		awscreds.KeyAccessKeyID: in["aws_access_key_id"], awscreds.KeySecretAccessKey: in["aws_secret_access_key"], awscreds.KeySessionToken: in["aws_session_token"],
	}
	if id := os.Getenv("AWS_ACCESS_KEY_ID"); id != "" {
		found = map[string]string{
			awscreds.KeyAccessKeyID: id, awscreds.KeySecretAccessKey: os.Getenv("AWS_SECRET_ACCESS_KEY"),
			awscreds.KeySessionToken: os.Getenv("AWS_SESSION_TOKEN"), awscreds.KeyExpiration: os.Getenv("AWS_CREDENTIAL_EXPIRATION"),
		}
	}
	found[awscreds.KeyRegion] = cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"), in["region"])
	return found
}

// readINI returns the keys in the named sections of an INI file. A missing file has no keys.
func readINI(file string, sections ...string) map[string]string {
	found, inSection := map[string]string{}, false
	text, _ := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "[") {
			inSection = slices.Contains(sections, strings.TrimSpace(strings.Trim(line, "[]")))
			continue
		}
		if key, value, ok := strings.Cut(line, "="); ok && inSection {
			found[strings.TrimSpace(key)] = strings.TrimSpace(value)
		}
	}
	return found
}

// parseAWSCredentials parses the output of `aws configure export-credentials` or `aws sts` into
// found.
func parseAWSCredentials(text []byte, found map[string]string) error {
	type keys struct{ AccessKeyID, SecretAccessKey, SessionToken, Expiration string } // encoding/json ignores case
	var doc struct {
		keys
		Credentials keys
	}
	if json.Unmarshal(text, &doc) != nil {
		return errors.New("the input is not JSON with an AccessKeyId") // the parser's error could quote the credential
	}
	k := doc.Credentials
	if k.AccessKeyID == "" {
		k = doc.keys
	}
	if k.AccessKeyID == "" {
		return errors.New("the input has no AccessKeyId")
	}
	found[awscreds.KeyAccessKeyID], found[awscreds.KeySecretAccessKey] = k.AccessKeyID, k.SecretAccessKey
	found[awscreds.KeySessionToken], found[awscreds.KeyExpiration] = k.SessionToken, k.Expiration
	return nil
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
	if len(token) == 0 || bytes.ContainsAny(token, " \n") {
		return nil, cmdline.WithHint(errors.New("the input is not a token"), "pass only the token, or the output of `git credential fill`")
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
