package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/awscreds"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// secretOptions are the flags of secret.
type secretOptions struct {
	clusterFlags
	credentialFlags
	source, name string
}

func newSecretCommand() *cobra.Command {
	var k secretOptions
	cmd := &cobra.Command{
		Use:   "secret POD --source SOURCE",
		Short: "Make the Secret that a bucket or a private repository needs",
		Long: `secret writes a credential into a Secret that belongs to the Pod, and prints the
command that mounts the bucket or the repository with it. Run it again to renew the
credential: what is mounted stays mounted. The Secret goes when the Pod goes. One of
the same name that does not belong to this Pod alone is left as it is.

A bucket: the keys come from AWS_ACCESS_KEY_ID and the variables beside it, else from
~/.aws/credentials, where AWS_PROFILE chooses the profile. If you log in another way,
pipe what the aws command prints into it, as below.

A repository by https: paste the token when you are asked, or pipe it in. What
` + "`git credential fill`" + ` prints will do too. By ssh: give a key without a passphrase.

No flag takes a credential: it would stay in your shell's history.`,
		Example: `  node-mounts secret sandbox --source photos/2026 --region eu-west-1
  aws configure export-credentials | node-mounts secret sandbox --source photos/2026 -f -
  node-mounts secret sandbox --source https://git.example.org/team/tutorial.git
  node-mounts secret sandbox --source git@git.example.org:team/tutorial.git --ssh-key deploy_key`,
		Args: argsBetween(1, 1, "a POD"),
		RunE: func(cmd *cobra.Command, args []string) error { return k.run(cmd, args[0]) },
	}
	f := cmd.Flags()
	f.StringVar(&k.source, "source", "", "BUCKET, BUCKET/PREFIX, or the address of a repository")
	f.StringVar(&k.name, "name", "", "name of the Secret; without it, it is made of the Pod's and the source")
	f.StringVarP(&k.file, "filename", "f", "", "file with the credential, - for standard input")
	f.StringVar(&k.region, "region", "", "region of the bucket; without it that of your aws configuration")
	f.StringVar(&k.endpoint, "endpoint-url", "", "server of the bucket, if it is not AWS; without it AWS_ENDPOINT_URL")
	f.StringVar(&k.sshKey, "ssh-key", "", "file with the private key")
	f.StringVar(&k.knownHosts, "known-hosts", "", "file with the ssh server's own key; without it ~/.ssh/known_hosts")
	completeFilename(cmd, "filename", "ssh-key", "known-hosts")
	k.addFlags(cmd)
	cmd.ValidArgsFunction = k.completePod(anyPod, nil)
	return cmd
}

func (k *secretOptions) run(cmd *cobra.Command, arg string) error {
	if k.source == "" {
		return cmdline.Usage(errors.New("what the credential is for is not said: give --source"), "")
	}
	m := grant.Mount{Kind: grant.KindCloudStorage, Source: strings.TrimPrefix(k.source, "s3://"), Target: "x", Mode: grant.ReadOnly}
	read := k.readBucket
	if strings.Contains(m.Source, ":") { // no bucket has one in its name
		m.Kind, m.Revision, read = grant.KindGit, strings.Repeat("0", 40), k.readRepository
	}
	m, err := grant.Clean(m)
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok { // there is no target yet
		refusal.Key = "--source"
	}
	if err != nil {
		return err
	}
	s, pod, err := k.connectToPod(arg)
	if err != nil {
		return err
	}
	name := cmp.Or(k.name, pod.Name+"-"+slugify(m.Source))
	if problems := validation.IsDNS1123Subdomain(name); len(problems) > 0 {
		return cmdline.Usage(fmt.Errorf("%.80q is no name of a Secret: %s", name, problems[0]), "give another one with --name")
	}
	p, err := s.getPod(cmd.Context(), pod) // before anybody is asked for a token
	if err != nil {
		return err
	}
	pod.UID = p.UID
	data, err := read(cmd, m.Source)
	if err != nil {
		return err
	}
	renewed, err := k.writeSecret(cmd.Context(), s, pod, name, data)
	if err != nil {
		return err
	}
	return printSecret(cmd.OutOrStdout(), s.podArgs(pod), m, name, renewed, data)
}

// writeSecret writes the Secret. renewed: there was one. Where the bucket is stays as it was,
// unless a flag says it anew.
func (k *secretOptions) writeSecret(ctx context.Context, s *session, pod client.PodRef, name string, data map[string][]byte) (renewed bool, err error) {
	before, missing := s.core.Secrets(pod.Namespace).Get(ctx, name, metav1.GetOptions{})
	for key, said := range map[string]string{awscreds.KeyRegion: k.region, awscreds.KeyEndpointURL: k.endpoint} {
		if missing == nil && said == "" && before.Data[key] != nil {
			data[key] = before.Data[key]
		}
	}
	err = client.EnsureSecret(ctx, s.core, pod, name, data)
	if errors.Is(err, client.ErrNotOwned) {
		err = cmdline.WithHint(err, "it was left as it is: give another name with --name")
	}
	return missing == nil, err
}

// printSecret says what was made, without a value, and what to do next.
func printSecret(w io.Writer, pod string, m grant.Mount, name string, renewed bool, data map[string][]byte) error {
	keys := strings.Join(slices.Sorted(maps.Keys(data)), ", ")
	if renewed {
		fmt.Fprintf(w, "secret/%s renewed (%s)\n", name, keys)
		if m.Kind == grant.KindCloudStorage {
			fmt.Fprintln(w, "If the bucket is mounted, it uses the new credential within a minute.")
		}
		return nil
	}
	revision := ""
	if m.Kind == grant.KindGit {
		revision = " --revision COMMIT"
	}
	target := strings.TrimSuffix(path.Base(m.Source), ".git")
	_, err := fmt.Fprintf(w, "secret/%s made (%s)\nNow mount it:\n  %s grant %s --kind %s --source %s%s --secret %s --target %s --mode ro --wait\n",
		name, keys, programName, pod, m.Kind, shellQuote(m.Source), revision, name, shellQuote(target))
	return err
}

// slugify is a source as a part of a name.
func slugify(source string) string {
	if _, rest, ok := strings.Cut(source, "://"); ok {
		source = rest
	}
	source = strings.TrimSuffix(strings.ToLower(source), ".git")
	return strings.Join(strings.FieldsFunc(source, func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') }), "-")
}
