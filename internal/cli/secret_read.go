package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/datalayer/node-mounts/internal/awscreds"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/secret"
)

// maxCredentialBytes is more than any credential has.
const maxCredentialBytes = 64 << 10

const exportCredentialsHint = "`aws configure export-credentials | node-mounts secret … -f -` takes those of any login"

// credentialFlags says where a credential is.
type credentialFlags struct {
	file, region, endpoint, sshKey, knownHosts string
}

func (c *credentialFlags) read(cmd *cobra.Command, file string) ([]byte, error) {
	text, err := readInput(cmd.InOrStdin(), file, maxCredentialBytes, "give a file that you can read")
	if errors.Is(err, errTooLarge) {
		err = fmt.Errorf("%s is larger than %d KiB: it is no credential", file, maxCredentialBytes>>10)
	}
	return text, err
}

// readBucket finds the keys of a bucket where the aws command does.
func (c *credentialFlags) readBucket(cmd *cobra.Command, _ string) (map[string][]byte, error) {
	if c.sshKey+c.knownHosts != "" {
		return nil, cmdline.Usage(errors.New("a bucket has no ssh key: leave out --ssh-key and --known-hosts"), "")
	}
	found := awsProfile()
	if c.file != "" {
		text, err := c.read(cmd, c.file)
		if err != nil {
			return nil, err
		}
		if err := parseAWSCredentials(text, found); err != nil {
			return nil, cmdline.WithHint(err, exportCredentialsHint)
		}
	}
	found[awscreds.KeyRegion] = cmp.Or(c.region, found[awscreds.KeyRegion])
	found[awscreds.KeyEndpointURL] = cmp.Or(c.endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"))
	if found[awscreds.KeyAccessKeyID] == "" || found[awscreds.KeySecretAccessKey] == "" {
		return nil, cmdline.WithHint(errors.New("no access key with its secret is in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in ~/.aws/credentials"), exportCredentialsHint)
	}
	data := map[string][]byte{}
	for key, value := range found {
		if value != "" {
			data[key] = []byte(value)
		}
	}
	session, err := awscreds.Parse(secret.NewData(data), "credential")
	if err == nil && !session.Expiration.IsZero() && time.Now().After(session.Expiration) {
		err = cmdline.WithHint(fmt.Errorf("the session expired at %s", session.Expiration.UTC().Format(time.RFC3339)), "log in again")
	}
	return data, err
}

// awsProfile are the keys, by those of a Secret, in the environment, else in the
// files of the aws command.
func awsProfile() map[string]string {
	home, _ := os.UserHomeDir()
	profile := cmp.Or(os.Getenv("AWS_PROFILE"), "default")
	in := readINI(cmp.Or(os.Getenv("AWS_CONFIG_FILE"), filepath.Join(home, ".aws", "config")), profile, "profile "+profile)
	maps.Copy(in, readINI(cmp.Or(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), filepath.Join(home, ".aws", "credentials")), profile))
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

// readINI reads the sections of these names in a file. One that is not there has none.
func readINI(file string, sections ...string) map[string]string {
	found, wanted := map[string]string{}, false
	text, _ := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "[") {
			wanted = false
			for _, s := range sections {
				wanted = wanted || strings.TrimSpace(strings.Trim(line, "[]")) == s
			}
			continue
		}
		if key, value, ok := strings.Cut(line, "="); ok && wanted {
			found[strings.TrimSpace(key)] = strings.TrimSpace(value)
		}
	}
	return found
}

// parseAWSCredentials puts what `aws configure export-credentials` or `aws sts` prints into
// found.
func parseAWSCredentials(text []byte, found map[string]string) error {
	type keys struct{ AccessKeyID, SecretAccessKey, SessionToken, Expiration string } // matched in any case
	var doc struct {
		keys
		Credentials keys
	}
	if json.Unmarshal(text, &doc) != nil {
		return errors.New("this is not JSON with an AccessKeyId") // the error could show a part of it
	}
	k := doc.Credentials
	if k.AccessKeyID == "" {
		k = doc.keys
	}
	if k.AccessKeyID == "" {
		return errors.New("there is no AccessKeyId in it")
	}
	found[awscreds.KeyAccessKeyID], found[awscreds.KeySecretAccessKey] = k.AccessKeyID, k.SecretAccessKey
	found[awscreds.KeySessionToken], found[awscreds.KeyExpiration] = k.SessionToken, k.Expiration
	return nil
}

// readRepository reads the credential of a repository.
func (c *credentialFlags) readRepository(cmd *cobra.Command, source string) (map[string][]byte, error) {
	if c.region+c.endpoint != "" {
		return nil, cmdline.Usage(errors.New("a repository has no region: leave out --region and --endpoint-url"), "")
	}
	if !strings.HasPrefix(source, "https://") {
		return c.readSSH(cmd)
	}
	if c.sshKey+c.knownHosts != "" {
		return nil, cmdline.Usage(errors.New("an https address takes a token: leave out --ssh-key and --known-hosts, or give the ssh address"), "")
	}
	text, err := c.readToken(cmd)
	if err != nil {
		return nil, err
	}
	data := map[string][]byte{}
	for line := range bytes.Lines(text) { // as `git credential fill` prints them
		key, value, _ := bytes.Cut(bytes.TrimSpace(line), []byte("="))
		if k := string(key); k == "username" || k == "password" {
			data[k] = value
		}
	}
	if token := bytes.TrimSpace(text); len(data["password"]) == 0 {
		if len(token) == 0 || bytes.ContainsAny(token, " \n") {
			return nil, cmdline.WithHint(errors.New("this is no token"), "give the token alone, or what `git credential fill` prints")
		}
		data = map[string][]byte{"token": token}
	}
	return data, nil
}

// readToken asks for a token where a person sits, and reads it elsewhere.
func (c *credentialFlags) readToken(cmd *cobra.Command) ([]byte, error) {
	in, ok := cmd.InOrStdin().(*os.File)
	if c.file != "" || !ok || !term.IsTerminal(int(in.Fd())) {
		return c.read(cmd, cmp.Or(c.file, "-"))
	}
	fmt.Fprint(cmd.ErrOrStderr(), "Token (it is not shown): ")
	defer fmt.Fprintln(cmd.ErrOrStderr())
	return term.ReadPassword(int(in.Fd()))
}

func (c *credentialFlags) readSSH(cmd *cobra.Command) (map[string][]byte, error) {
	if c.sshKey == "" || c.file != "" {
		return nil, cmdline.Usage(errors.New("an ssh address takes a key: give --ssh-key, and leave out -f"), "")
	}
	home, _ := os.UserHomeDir()
	key, err := c.read(cmd, c.sshKey)
	if err != nil {
		return nil, err
	}
	hosts, err := c.read(cmd, cmp.Or(c.knownHosts, filepath.Join(home, ".ssh", "known_hosts")))
	return map[string][]byte{"ssh-privatekey": key, "known_hosts": hosts}, err
}
