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
	corev1 "k8s.io/api/core/v1"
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
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// defaultRequestTimeout limits each request, so that an API server that accepts connections but
// never responds does not hang the command.
const defaultRequestTimeout = 20 * time.Second

// clusterFlags holds the flags that select the cluster and the namespace. They mean the same as in
// kubectl.
type clusterFlags struct {
	namespace, context, kubeconfig string
	allNamespaces                  bool
	prefix, agentNamespace         string
	requestTimeout                 time.Duration
}

func (c *clusterFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&c.namespace, "namespace", "n", "", "namespace of the Pod (default: from the kubeconfig)")
	checkNamespace(cmd, "namespace")
	completeWith(cmd, "namespace", c.objectNames(corev1.SchemeGroupVersion, "namespaces"))
	c.addServerFlags(cmd)
	cmd.Flags().StringVar(&c.prefix, "annotation-prefix", grant.DefaultPrefix, "domain prefix of the annotations and the label")
	cmdline.CheckFlag(cmd, "annotation-prefix", func(text string) error { return invalidName("domain", text, validation.IsDNS1123Subdomain) })
}

func (c *clusterFlags) addServerFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&c.context, "context", "", "kubeconfig context to use (default: the current context)")
	f.StringVar(&c.kubeconfig, "kubeconfig", "", "kubeconfig file to use (default: KUBECONFIG or ~/.kube/config)")
	f.DurationVar(&c.requestTimeout, "request-timeout", defaultRequestTimeout, "timeout for each API request; 0 means none")
	checkDuration(cmd, "request-timeout", 0, forever)
	completeFilename(cmd, "kubeconfig")
	completeWith(cmd, "context", c.contexts)
}

// session holds the API clients and settings of one command.
type session struct {
	config    *rest.Config
	client    kubernetes.Interface
	core      corev1client.CoreV1Interface
	grants    *client.Client
	bindings  *client.MountBindings
	agents    *agentclient.Cluster
	namespace string // "" means all namespaces
	names     grant.Names
	actsFor   client.User // the service's user in --user, or the zero value
	// clusterArgs and prefixArg repeat the user's --context, --kubeconfig and --annotation-prefix
	// for commands suggested in hints. Each is empty or starts with a space.
	clusterArgs, prefixArg string
}

// kubectlArgs returns the arguments that select pod in a kubectl command suggested in a hint.
func (s *session) kubectlArgs(pod client.PodRef) string {
	return pod.Name + " -n " + pod.Namespace + s.clusterArgs
}

// podArgs returns the arguments that select pod in a node-mounts command that a hint suggests.
func (s *session) podArgs(pod client.PodRef) string { return s.kubectlArgs(pod) + s.prefixArg }

// flagArg returns " --flag value" quoted for a shell, or "" if value is empty.
func flagArg(flag, value string) string {
	if value == "" {
		return ""
	}
	return " --" + flag + " " + shellQuote(value)
}

// shellQuote quotes value for a POSIX shell if necessary.
func shellQuote(value string) string {
	isSpecial := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("/._:@-", r)
	}
	if !strings.ContainsFunc(value, isSpecial) {
		return value
	}
	return "'" + strings.ReplaceAll(value, "'", `'\''`) + "'"
}

// connect creates the API clients. It sends no requests.
func (c *clusterFlags) connect() (*session, error) {
	cfg, err := c.config() // first, because it validates the URLs that Namespace parses too
	if err != nil {
		return nil, err
	}
	namespace, _, err := c.loader().Namespace()
	if err != nil {
		return nil, c.kubeconfigError(err)
	}
	if len(validation.IsDNS1123Label(namespace)) > 0 {
		return nil, c.kubeconfigError(fmt.Errorf("its namespace %.80q is not a valid namespace name", namespace))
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
	s.bindings = client.NewMountBindings(s.core.RESTClient())
	s.agents = &agentclient.Cluster{Client: clientset, Config: cfg, Namespace: c.agentNamespace}
	return s, nil
}

// config loads the REST config from the kubeconfig.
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
	cfg.Timeout = c.requestTimeout // also limits watches, which client.Wait restarts
	cfg.QPS, cfg.Burst = 100, 200  // some commands send about a hundred small requests
	cfg.UserAgent = programName
	cfg.WarningHandler = rest.NoWarnings{}
	return cfg, nil
}

// validateURLs checks the server and proxy URLs of the selected context. client-go's own errors
// would quote an invalid URL, including any password in it.
func (c *clusterFlags) validateURLs(raw clientcmdapi.Config) error {
	selected := raw.Contexts[cmp.Or(c.context, raw.CurrentContext)]
	if selected == nil || raw.Clusters[selected.Cluster] == nil {
		return nil // client-go reports this
	}
	cluster := raw.Clusters[selected.Cluster]
	if cluster.Server != "" {
		if _, _, err := rest.DefaultServerURL(cluster.Server, "", schema.GroupVersion{}, true); err != nil {
			return fmt.Errorf("the server of its cluster %.80q is not a valid URL", selected.Cluster)
		}
	}
	if cluster.ProxyURL != "" && !isProxyURL(cluster.ProxyURL) {
		return fmt.Errorf("the proxy-url of its cluster %.80q is not a valid proxy URL (http, https or socks5)", selected.Cluster)
	}
	return nil
}

// isProxyURL reports whether client-go accepts text as a proxy-url.
func isProxyURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && slices.Contains([]string{"http", "https", "socks5"}, u.Scheme)
}

func (c *clusterFlags) loader() clientcmd.ClientConfig {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = c.kubeconfig
	overrides := &clientcmd.ConfigOverrides{CurrentContext: c.context}
	overrides.Context.Namespace = c.namespace
	return clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, overrides)
}

// kubeconfigError explains why the kubeconfig cannot be used. Without --kubeconfig, KUBECONFIG
// takes precedence over ~/.kube/config even if none of its files exist.
func (c *clusterFlags) kubeconfigError(err error) error {
	const hint = "fix KUBECONFIG or set --kubeconfig; if neither is set, ~/.kube/config is used"
	empty := clientcmd.IsEmptyConfig(err)
	files := os.Getenv(clientcmd.RecommendedConfigPathEnvVar)
	fromEnvironment := c.kubeconfig == "" && files != ""
	exists := func(file string) bool {
		_, err := os.Stat(file)
		return !errors.Is(err, fs.ErrNotExist)
	}
	switch {
	case fromEnvironment && !slices.ContainsFunc(filepath.SplitList(files), exists):
		return cmdline.WithHint(fmt.Errorf("KUBECONFIG names %s, which does not exist", files), hint)
	case fromEnvironment && empty:
		return cmdline.WithHint(fmt.Errorf("there is no cluster in %s, which KUBECONFIG names", files), hint)
	case empty:
		return cmdline.WithHint(errors.New("no kubeconfig found, and not running in a Pod"), "set --kubeconfig or KUBECONFIG")
	}
	return cmdline.WithHint(fmt.Errorf("the kubeconfig cannot be used: %w", err), "check --kubeconfig, --context and KUBECONFIG: `kubectl config view` shows the merged configuration")
}

// podName parses a POD argument: "sandbox", or "pod/sandbox" as kubectl prints it.
func podName(arg string) (string, error) {
	name := strings.TrimPrefix(strings.TrimPrefix(arg, "pods/"), "pod/")
	if problems := validation.IsDNS1123Subdomain(name); len(problems) > 0 {
		return "", cmdline.Usage(fmt.Errorf("%.80q is not a valid Pod name", arg), "pass only the name; select the namespace with -n")
	}
	return name, nil
}

// connectToPod creates the API clients and resolves a POD argument. It does not fetch the Pod.
func (c *clusterFlags) connectToPod(arg string) (*session, client.PodRef, error) {
	name, err := podName(arg)
	if err != nil && arg != noPod {
		return nil, client.PodRef{}, err
	}
	s, err := c.connect()
	if err != nil {
		return nil, client.PodRef{}, err
	}
	return s, client.PodRef{Namespace: s.namespace, Name: name}, nil
}

func (c *clusterFlags) contexts(context.Context) []string {
	raw, err := c.loader().RawConfig()
	if err != nil {
		return nil
	}
	return slices.Collect(maps.Keys(raw.Contexts))
}
