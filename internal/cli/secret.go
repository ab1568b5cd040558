package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/awsconfig"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// secretOptions holds the flags of the secret command.
type secretOptions struct {
	clusterFlags
	credentialFlags
	source, name string
}

func newSecretCommand() *cobra.Command {
	var k secretOptions
	cmd := &cobra.Command{
		Use:   "secret POD --source SOURCE",
		Short: "Create the Secret for a bucket or a private repository",
		Long: `secret stores a credential in a Secret owned by the Pod, and prints the command that
mounts the bucket or repository that it is for. Run it again to renew the credential;
existing mounts stay in place. The Secret is deleted with the Pod. An existing Secret of the
same name is not changed unless this Pod is its only owner.

For a bucket, the keys, the region and the endpoint come from the variables of the AWS CLI,
or else from the AWS_PROFILE profile in ~/.aws. For other login methods, pipe in the output
of the AWS CLI, as in the examples. -f also takes the CSV file of the AWS console, or the
variables of its access portal. A region or endpoint in that file comes first, and a profile
with another access key is ignored. A renewal keeps the region, endpoint, KMS key and
--requester-pays unless you pass their flags.

For an HTTPS repository, paste the token at the prompt, or pipe in the token or the output
of ` + "`git credential fill`" + `. For an SSH repository, pass a key without a passphrase.

No flag takes a credential, because it would end up in your shell's history.`,
		Example: `  node-mounts secret sandbox --source photos/2026 --region eu-west-1
  aws configure export-credentials | node-mounts secret sandbox --source photos/2026 -f -
  node-mounts secret sandbox --source open-data --anonymous --endpoint-url https://s3.example.org
  node-mounts secret sandbox --source https://git.example.org/team/tutorial.git
  node-mounts secret sandbox --source git@git.example.org:team/tutorial.git --ssh-key deploy_key`,
		Args: cmdline.ArgsBetween(1, 1, "a POD"),
		RunE: func(cmd *cobra.Command, args []string) error { return k.run(cmd, args[0]) },
	}
	f := cmd.Flags()
	f.StringVar(&k.source, "source", "", "BUCKET, BUCKET/PREFIX, or the address of a repository")
	f.StringVar(&k.name, "name", "", "name of the Secret (default: derived from the Pod's name and the source)")
	f.StringVarP(&k.file, "filename", "f", "", "file with the credential, - for standard input")
	f.StringVar(&k.format, "file-format", "", "format of a bucket's -f: json, csv, or ini, which includes variables (default: json for - and *.json, csv for *.csv, or else ini)")
	cmdline.CheckOneOf(cmd, "file-format", awsconfig.JSON, awsconfig.CSV, awsconfig.INI)
	f.StringVar(&k.region, "region", "", "region of the bucket (default: from your AWS configuration)")
	f.StringVar(&k.endpoint, "endpoint-url", "", "S3 endpoint, if not AWS (default: from your AWS configuration)")
	f.BoolVar(&k.anonymous, "anonymous", false, "store no keys, and send unsigned requests to a public bucket")
	f.StringVar(&k.sseKMSKeyID, "sse-kms-key-id", "", "KMS key that encrypts new objects (default: the bucket's encryption)")
	f.BoolVar(&k.requesterPays, "requester-pays", false, "accept the charges of a Requester Pays bucket")
	f.StringVar(&k.sshKey, "ssh-key", "", "file with the private key")
	f.StringVar(&k.knownHosts, "known-hosts", "", "file with the SSH server's host key (default: ~/.ssh/known_hosts)")
	completeFilename(cmd, "filename", "ssh-key", "known-hosts")
	k.addFlags(cmd)
	cmd.ValidArgsFunction = k.completePod(anyPod, nil)
	return cmd
}

var (
	// bucketAddress matches an ARN or a URL of a bucket, which must not be taken for a repository.
	bucketAddress = regexp.MustCompile(`(?i)^(arn:|(s3[an]?|gs|az|abfss?|r2)://|https?://([^/]+\.)?` +
		`(s3[.-]([^/]+\.)?amazonaws|console\.aws\.amazon|storage\.googleapis|r2\.cloudflarestorage)\.com(/|$))`)
	// forgePage matches a page on a host whose repositories are all OWNER/NAME. The group is the repository.
	forgePage = regexp.MustCompile(`^(https://(?:github\.com|bitbucket\.org|codeberg\.org)/[^/]+/[^/]+)/.`)
)

// purpose returns the mount that the Secret is for, and the function that reads its data.
func (k *secretOptions) purpose() (m grant.Mount, read func(*cobra.Command, string) (map[string][]byte, error), err error) {
	if k.source == "" {
		return m, nil, cmdline.Usage(errors.New("--source is missing: a bucket or a repository"),
			"for the kind secret, use `kubectl create secret generic`, and label it "+v1alpha1.MountableLabel+"=true")
	}
	m = grant.Mount{Kind: grant.KindBucket, Source: usertext.Bucket(k.source), Target: "x", Mode: grant.ReadOnly}
	read = k.readBucket
	if page := forgePage.FindStringSubmatch(m.Source); page != nil {
		return m, nil, cmdline.Usage(fmt.Errorf("--source is the address of a web page, not of a repository: use %s", page[1]), "")
	}
	first, _, _ := strings.Cut(m.Source, "/")
	if strings.Contains(first, ":") && !bucketAddress.MatchString(m.Source) { // bucket names have no colon
		m.Kind, m.Source = grant.KindGit, usertext.GitURL(k.source)
		m.Revision = anyCommit
		read = k.readRepository
	}
	m, err = grant.Clean(m)
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok { // the target is only a placeholder
		refusal.Key = "--source"
	}
	return m, read, err
}

func (k *secretOptions) run(cmd *cobra.Command, arg string) error {
	m, read, err := k.purpose()
	if err != nil {
		return err
	}
	s, pod, err := k.connectToPod(arg)
	if err != nil {
		return err
	}
	name := cmp.Or(k.name, pod.Name+"-"+slugify(m.Source))
	if problems := validation.IsDNS1123Subdomain(name); len(problems) > 0 {
		return cmdline.Usage(fmt.Errorf("%.80q is not a valid Secret name: %s", name, problems[0]), "choose another with --name")
	}
	p, err := s.getPod(cmd.Context(), pod) // fail before prompting for a token
	if err != nil {
		return err
	}
	pod.UID = p.UID
	data, err := read(cmd, m.Source)
	if err != nil {
		return err
	}
	var keep []string
	if m.Kind == grant.KindBucket {
		keep = k.keptBucketKeys(cmd)
	}
	offered := string(data[awscreds.KeyEndpointURL])
	renewed, err := writeSecret(cmd.Context(), s, pod, name, data, keep)
	if err != nil {
		return err
	}
	if m.Kind == grant.KindBucket {
		printEndpoint(cmd.ErrOrStderr(), string(data[awscreds.KeyEndpointURL]), offered)
	}
	return printSecret(cmd.OutOrStdout(), s.podArgs(pod), m, name, renewed, data)
}

// keptBucketKeys returns the settings in a bucket's Secret that a renewal keeps, because no flag sets them.
func (k *secretOptions) keptBucketKeys(cmd *cobra.Command) []string {
	keys := []string{awscreds.KeyRegion, awscreds.KeyEndpointURL}
	if !k.anonymous {
		keys = append(keys, awscreds.KeySSEKMSKeyID, awscreds.KeyRequesterPays)
	}
	return slices.DeleteFunc(keys, cmd.Flags().Changed) // each flag is named after its key
}

// writeSecret creates or updates the Secret and reports whether it already existed. The keys in keep
// retain their existing values, or stay absent.
func writeSecret(ctx context.Context, s *session, pod client.PodRef, name string, data map[string][]byte, keep []string) (renewed bool, err error) {
	before, getErr := s.core.Secrets(pod.Namespace).Get(ctx, name, metav1.GetOptions{})
	renewed = getErr == nil // EnsureSecret reports any error that matters
	for _, key := range keep {
		switch {
		case renewed && before.Data[key] != nil:
			data[key] = before.Data[key]
		case renewed:
			delete(data, key)
		}
	}
	err = client.EnsureSecret(ctx, s.core, pod, name, data)
	if errors.Is(err, client.ErrNotOwned) {
		err = cmdline.WithHint(err, "the Secret was not changed: choose another name with --name")
	}
	return renewed, err
}

// printEndpoint prints the Secret's endpoint, and warns if a renewal has not taken the one that came with the keys.
func printEndpoint(w io.Writer, stored, offered string) {
	fmt.Fprintln(w, "Endpoint:", cmp.Or(redactURL(stored), "the cluster's default, normally AWS"))
	if offered != "" && offered != stored {
		fmt.Fprintf(w, "warning: the Secret keeps its endpoint, but your AWS configuration names %s: to change it, pass --endpoint-url\n", redactURL(offered))
	}
}

// redactURL hides the password in an address.
func redactURL(address string) string {
	if parsed, err := url.Parse(address); err == nil {
		address = parsed.Redacted()
	}
	return cmdline.Sanitize(address)
}

// printSecret prints the Secret's name and keys, never its values, and the command to run next.
func printSecret(w io.Writer, pod string, m grant.Mount, name string, renewed bool, data map[string][]byte) error {
	keys := strings.Join(slices.Sorted(maps.Keys(data)), ", ")
	if renewed {
		fmt.Fprintf(w, "secret/%s renewed (%s)\n", name, keys)
		switch {
		case m.Kind == grant.KindBucket && data[awscreds.KeyAnonymous] != nil:
			fmt.Fprintln(w, "If the bucket is mounted, revoke it and grant it again.")
		case m.Kind == grant.KindBucket:
			fmt.Fprintln(w, "If the bucket is mounted, it uses the new credential within a minute.")
		}
		return nil
	}
	revision := ""
	if m.Kind == grant.KindGit {
		revision = " --revision HEAD"
	}
	target := strings.TrimSuffix(path.Base(m.Source), ".git")
	_, err := fmt.Fprintf(w, "secret/%s created (%s)\nNow mount it:\n  %s grant %s --kind %s --source %s%s --secret %s --target %s --mode ro --wait\n",
		name, keys, programName, pod, m.Kind.Name(), shellQuote(m.Source), revision, name, shellQuote(target))
	return err
}

// slugify converts source into text that is valid in an object name.
func slugify(source string) string {
	if _, rest, ok := strings.Cut(source, "://"); ok {
		source = rest
	}
	source = strings.TrimSuffix(strings.ToLower(source), ".git")
	isSeparator := func(r rune) bool {
		isLetter := 'a' <= r && r <= 'z'
		isDigit := '0' <= r && r <= '9'
		return !isLetter && !isDigit
	}
	return strings.Join(strings.FieldsFunc(source, isSeparator), "-")
}
