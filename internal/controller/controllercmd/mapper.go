package controllercmd

import (
	"net/http"
	"strings"
	"sync"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client/apiutil"
)

// cachingMapper remembers the mappings that it has found. A cache of several namespaces asks for one on every read,
// and searching all API groups for it took over a third of the controller's CPU time in a burst of MountBindings.
type cachingMapper struct {
	meta.RESTMapper
	found sync.Map // from schema.GroupVersionKind to *meta.RESTMapping
}

func newCachingMapper(config *rest.Config, httpClient *http.Client) (meta.RESTMapper, error) {
	mapper, err := apiutil.NewDynamicRESTMapper(config, httpClient)
	return &cachingMapper{RESTMapper: mapper}, err
}

// RESTMapping implements meta.RESTMapper.
func (m *cachingMapper) RESTMapping(kind schema.GroupKind, versions ...string) (*meta.RESTMapping, error) {
	key := kind.WithVersion(strings.Join(versions, ","))
	if mapping, cached := m.found.Load(key); cached {
		return mapping.(*meta.RESTMapping), nil
	}
	mapping, err := m.RESTMapper.RESTMapping(kind, versions...)
	if err == nil {
		m.found.Store(key, mapping)
	}
	return mapping, err
}
