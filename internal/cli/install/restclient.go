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

// restClientGetter implements Helm's RESTClientGetter for one API server and namespace.
type restClientGetter struct {
	config    *rest.Config
	namespace string
	discovery discovery.CachedDiscoveryInterface
	mapper    meta.RESTMapper
}

// newRESTClientGetter does not contact the API server.
func newRESTClientGetter(cfg *rest.Config, namespace string) (*restClientGetter, error) {
	cfg = rest.CopyConfig(cfg)
	// Helm makes several requests per object; client-go's default of 5 QPS would add many seconds.
	cfg.QPS, cfg.Burst = 100, 200
	client, err := discovery.NewDiscoveryClientForConfig(cfg)
	if err != nil {
		return nil, err
	}
	cached := memory.NewMemCacheClient(client)
	return &restClientGetter{cfg, namespace, cached, restmapper.NewDeferredDiscoveryRESTMapper(cached)}, nil
}

// ToRESTConfig returns a copy of the client configuration.
func (c *restClientGetter) ToRESTConfig() (*rest.Config, error) {
	return rest.CopyConfig(c.config), nil
}

// ToDiscoveryClient returns the cached discovery client.
func (c *restClientGetter) ToDiscoveryClient() (discovery.CachedDiscoveryInterface, error) {
	return c.discovery, nil
}

// ToRESTMapper returns the mapper from kinds to resources.
func (c *restClientGetter) ToRESTMapper() (meta.RESTMapper, error) { return c.mapper, nil }

// ToRawKubeConfigLoader returns a config from which Helm reads only the default namespace.
func (c *restClientGetter) ToRawKubeConfigLoader() clientcmd.ClientConfig {
	in := clientcmdapi.Context{Namespace: c.namespace}
	return clientcmd.NewDefaultClientConfig(*clientcmdapi.NewConfig(), &clientcmd.ConfigOverrides{Context: in})
}
