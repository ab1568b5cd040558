package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/kubernetes"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// defaultRequestTimeout bounds one request, so that an API server that accepts
// connections and answers nothing does not hold the terminal for ever.
const defaultRequestTimeout = 20 * time.Second

// clusterFlags is which API server a command talks to, and as whom: the flags of
// kubectl, with kubectl's meaning.
type clusterFlags struct {
	namespace, context, kubeconfig string
	allNamespaces                  bool
	prefix                         string
	timeout                        time.Duration
}

// addFlags adds the flags to a command.
func (c *clusterFlags) addFlags(cmd *cobra.Command) {
	c.addNamespaceFlag(cmd, "", "namespace of the Pod; without it that of the kubeconfig")
	c.addServerFlags(cmd)
	cmd.Flags().StringVar(&c.prefix, "annotation-prefix", grant.DefaultPrefix, "domain of the annotations and the label")
}

// addNamespaceFlag adds -n.
func (c *clusterFlags) addNamespaceFlag(cmd *cobra.Command, without, usage string) {
	cmd.Flags().StringVarP(&c.namespace, "namespace", "n", without, usage)
	completeWith(cmd, "namespace", c.namespaces)
}

// addServerFlags adds what says which API server it is.
func (c *clusterFlags) addServerFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&c.context, "context", "", "context of the kubeconfig; without it the current one")
	f.StringVar(&c.kubeconfig, "kubeconfig", "", "kubeconfig to use; without it KUBECONFIG or ~/.kube/config")
	f.DurationVar(&c.timeout, "request-timeout", defaultRequestTimeout, "how long one request may take, 0 for ever")
	completeFilename(cmd, "kubeconfig")
	completeWith(cmd, "context", c.contexts)
}

// addAllNamespacesFlag adds -A.
func (c *clusterFlags) addAllNamespacesFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&c.allNamespaces, "all-namespaces", "A", false, "the Pods of all namespaces")
}

// session is a connection as a command uses it.
type session struct {
	config    *rest.Config
	client    kubernetes.Interface
	core      corev1client.CoreV1Interface
	grants    *client.Client
	namespace string // "" is all of them
	names     grant.Names
	// clusterArgs are the flags that lead to this cluster, for the commands that hints
	// name; prefixed is the flag that leads to these annotations.
	clusterArgs, prefixArg string
}

// kubectlArgs names the Pod for a command of kubectl that a hint gives: pasted, it must find
// the same Pod. mine does so for a command of this program.
func (s *session) kubectlArgs(pod client.PodRef) string {
	return pod.Name + " -n " + pod.Namespace + s.clusterArgs
}

func (s *session) podArgs(pod client.PodRef) string { return s.kubectlArgs(pod) + s.prefixArg }

// flagArg is a flag as it was given, for a command that is pasted into a shell.
func flagArg(flag, value string) string {
	if value == "" {
		return ""
	}
	return " --" + flag + " " + shellQuote(value)
}

// shellQuote is the value as a word of a shell.
func shellQuote(value string) string {
	if strings.ContainsFunc(value, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("/._:@-", r)
	}) {
		return "'" + strings.ReplaceAll(value, "'", `'\''`) + "'"
	}
	return value
}

// connect makes the clients. It sends nothing.
func (c *clusterFlags) connect() (*session, error) {
	if err := c.validate(); err != nil {
		return nil, err
	}
	cfg, err := c.config() // before the namespace: sound looks at what both read
	if err != nil {
		return nil, err
	}
	namespace, _, err := c.loader().Namespace()
	if err != nil {
		return nil, c.kubeconfigError(err)
	}
	if namespaceProblem(namespace) != "" {
		return nil, c.kubeconfigError(fmt.Errorf("its namespace %.80q is no name of one", namespace))
	}
	clientset, err := kubernetes.NewForConfig(cfg)
	if err != nil {
		return nil, c.kubeconfigError(err)
	}
	s := &session{config: cfg, client: clientset, core: clientset.CoreV1(), namespace: namespace, names: grant.NamesFor(c.prefix)}
	if c.allNamespaces {
		s.namespace = metav1.NamespaceAll
	}
	s.clusterArgs = flagArg("context", c.context) + flagArg("kubeconfig", c.kubeconfig)
	if c.prefix != grant.DefaultPrefix {
		s.prefixArg = flagArg("annotation-prefix", c.prefix)
	}
	s.grants = client.New(s.core, s.names)
	return s, nil
}

// validate looks at the flags alone.
func (c *clusterFlags) validate() error {
	if problems := validation.IsDNS1123Subdomain(c.prefix); len(problems) > 0 {
		return cmdline.Usage(fmt.Errorf("--annotation-prefix %.80q is no domain: %s", c.prefix, problems[0]), "")
	}
	if c.timeout < 0 {
		return cmdline.Usage(fmt.Errorf("--request-timeout %s is no time: 0 is for ever", c.timeout), "")
	}
	return checkNamespace("--namespace", c.namespace)
}

// checkNamespace refuses what can be no namespace, where a flag has a value: whoever
// asks for Pods there would be told that there are none.
func checkNamespace(flag, value string) error {
	if value == "" {
		return nil
	}
	if problem := namespaceProblem(value); problem != "" {
		return cmdline.Usage(fmt.Errorf("%s %.80q is no name of a namespace: %s", flag, value, problem), "")
	}
	return nil
}

func namespaceProblem(value string) string {
	if problems := validation.IsDNS1123Label(value); len(problems) > 0 {
		return problems[0]
	}
	return ""
}

// config is how the API server is reached.
func (c *clusterFlags) config() (*rest.Config, error) {
	loader := c.loader()
	raw, err := loader.RawConfig()
	if err != nil {
		return nil, c.kubeconfigError(err)
	}
	if err := c.validateURLs(raw); err != nil {
		return nil, c.kubeconfigError(err)
	}
	cfg, err := loader.ClientConfig()
	if err != nil {
		return nil, c.kubeconfigError(err)
	}
	cfg.Timeout = c.timeout       // of a watch too; who waits begins another
	cfg.QPS, cfg.Burst = 100, 200 // some commands ask a hundred small questions
	cfg.UserAgent = programName
	cfg.WarningHandler = rest.NoWarnings{}
	return cfg, nil
}

// validateURLs looks at the addresses that will be used, before those do who repeat in their
// errors what they cannot read: there may be a password in it.
func (c *clusterFlags) validateURLs(raw clientcmdapi.Config) error {
	in := raw.Contexts[cmp.Or(c.context, raw.CurrentContext)]
	if in == nil || raw.Clusters[in.Cluster] == nil {
		return nil // told by whoever looks for it
	}
	used := raw.Clusters[in.Cluster]
	if used.Server != "" {
		if _, _, err := rest.DefaultServerURL(used.Server, "", schema.GroupVersion{}, true); err != nil {
			return fmt.Errorf("the server of its cluster %.80q is no URL", in.Cluster)
		}
	}
	if u, err := url.Parse(used.ProxyURL); used.ProxyURL != "" && (err != nil || !slices.Contains([]string{"http", "https", "socks5"}, u.Scheme)) {
		return fmt.Errorf("the proxy-url of its cluster %.80q is no URL of a proxy (http, https or socks5)", in.Cluster)
	}
	return nil
}

func (c *clusterFlags) loader() clientcmd.ClientConfig {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = c.kubeconfig
	overrides := &clientcmd.ConfigOverrides{CurrentContext: c.context}
	overrides.Context.Namespace = c.namespace
	return clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, overrides)
}

// kubeconfigError is the error of a kubeconfig that leads to no cluster. KUBECONFIG wins over
// everything but the flag, also where none of its files is there.
func (c *clusterFlags) kubeconfigError(err error) error {
	const correct = "correct KUBECONFIG or set --kubeconfig; without both, ~/.kube/config is used"
	empty, files := clientcmd.IsEmptyConfig(err), os.Getenv(clientcmd.RecommendedConfigPathEnvVar)
	exists := func(file string) bool {
		_, err := os.Stat(file)
		return !errors.Is(err, fs.ErrNotExist)
	}
	switch named := c.kubeconfig == "" && files != ""; {
	case named && !slices.ContainsFunc(filepath.SplitList(files), exists):
		return cmdline.WithHint(fmt.Errorf("KUBECONFIG names %s, which does not exist", files), correct)
	case named && empty:
		return cmdline.WithHint(fmt.Errorf("there is no cluster in %s, which KUBECONFIG names", files), correct)
	case empty:
		return cmdline.WithHint(errors.New("there is no kubeconfig, and this is not a Pod"), "set --kubeconfig or KUBECONFIG")
	}
	return cmdline.WithHint(fmt.Errorf("the kubeconfig cannot be used: %w", err), "check --kubeconfig, --context and KUBECONFIG: `kubectl config view` shows what is in them")
}

// podName is the name of the Pod that an argument names: "sandbox", or "pod/sandbox" as
// kubectl prints it.
func podName(arg string) (string, error) {
	name := strings.TrimPrefix(strings.TrimPrefix(arg, "pods/"), "pod/")
	if problems := validation.IsDNS1123Subdomain(name); len(problems) > 0 {
		return "", cmdline.Usage(fmt.Errorf("%.80q is no name of a Pod", arg), "give its name alone; -n chooses the namespace")
	}
	return name, nil
}

// connectToPod connects and finds out which Pod is meant.
func (c *clusterFlags) connectToPod(arg string) (*session, client.PodRef, error) {
	name, err := podName(arg)
	if err != nil {
		return nil, client.PodRef{}, err
	}
	s, err := c.connect()
	if err != nil {
		return nil, client.PodRef{}, err
	}
	return s, client.PodRef{Namespace: s.namespace, Name: name}, nil
}

// namespaces and contexts are for completion.
func (c *clusterFlags) namespaces(ctx context.Context) []string {
	s, err := c.connect()
	if err != nil {
		return nil
	}
	list, err := s.core.Namespaces().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil
	}
	var names []string
	for _, n := range list.Items {
		names = append(names, n.Name)
	}
	return names
}

func (c *clusterFlags) contexts(context.Context) []string {
	raw, err := c.loader().RawConfig()
	if err != nil {
		return nil
	}
	return slices.Collect(maps.Keys(raw.Contexts))
}
