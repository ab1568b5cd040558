package install

import (
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/discovery/cached/memory"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/restmapper"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

// restClientGetter is one API server and one namespace, as Helm wants to be told of them.
type restClientGetter struct {
	config    *rest.Config
	namespace string
	discovery discovery.CachedDiscoveryInterface
	mapper    meta.RESTMapper
}

// newRESTClientGetter sends nothing.
func newRESTClientGetter(cfg *rest.Config, namespace string) (*restClientGetter, error) {
	cfg = rest.CopyConfig(cfg)
	// A preflight asks a hundred small questions; at client-go's own five a second it
	// would take twenty seconds.
	cfg.QPS, cfg.Burst = 100, 200
	client, err := discovery.NewDiscoveryClientForConfig(cfg)
	if err != nil {
		return nil, err
	}
	cached := memory.NewMemCacheClient(client)
	return &restClientGetter{cfg, namespace, cached, restmapper.NewDeferredDiscoveryRESTMapper(cached)}, nil
}

// ToRESTConfig is the configuration, to keep.
func (c *restClientGetter) ToRESTConfig() (*rest.Config, error) {
	return rest.CopyConfig(c.config), nil
}

// ToDiscoveryClient knows what the server serves.
func (c *restClientGetter) ToDiscoveryClient() (discovery.CachedDiscoveryInterface, error) {
	return c.discovery, nil
}

// ToRESTMapper knows which resource a kind is.
func (c *restClientGetter) ToRESTMapper() (meta.RESTMapper, error) { return c.mapper, nil }

// ToRawKubeConfigLoader is asked for the namespace of objects that name none.
func (c *restClientGetter) ToRawKubeConfigLoader() clientcmd.ClientConfig {
	in := clientcmdapi.Context{Namespace: c.namespace}
	return clientcmd.NewDefaultClientConfig(*clientcmdapi.NewConfig(), &clientcmd.ConfigOverrides{Context: in})
}
