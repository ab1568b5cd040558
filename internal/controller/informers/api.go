package informers

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metainternalversion "k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	toolscache "k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/apiutil"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// namespacedClient returns the client for the objects of one resource in a namespace, or in all.
type namespacedClient func(namespace string) toolscache.ListerWatcherWithContext

// clientFor chooses an encoding in which every stored object can be read. Built-in resources and metadata use Protobuf,
// because the API server can write timestamps as JSON that it does not accept itself, such as of the year 10000.
func (c *Cache) clientFor(r Resource) (namespacedClient, error) {
	_, onlyMetadata := r.Example.(*metav1.PartialObjectMetadata)
	_, isUnstructured := r.Example.(*unstructured.Unstructured)
	switch {
	case onlyMetadata:
		return c.metadataClient(r)
	case isUnstructured || r.Name.Group == v1alpha1.GroupVersion.Group:
		return c.customClient(r)
	default:
		return c.builtInClient(r)
	}
}

func (c *Cache) metadataClient(r Resource) (namespacedClient, error) {
	api, err := metadata.NewForConfigAndClient(c.mgr.GetConfig(), c.mgr.GetHTTPClient())
	if err != nil {
		return nil, err
	}
	return func(namespace string) toolscache.ListerWatcherWithContext {
		objects := api.Resource(r.Name).Namespace(namespace)
		return &toolscache.ListWatch{
			ListWithContextFunc:  func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return objects.List(ctx, o) },
			WatchFuncWithContext: objects.Watch,
		}
	}, nil
}

func (c *Cache) builtInClient(r Resource) (namespacedClient, error) {
	kind, err := apiutil.GVKForObject(r.Example, c.mgr.GetScheme())
	if err != nil {
		return nil, err
	}
	const disableProtobuf, isUnstructured = false, false
	api, err := apiutil.RESTClientForGVK(kind, disableProtobuf, isUnstructured, c.mgr.GetConfig(), serializer.NewCodecFactory(c.mgr.GetScheme()), c.mgr.GetHTTPClient())
	if err != nil {
		return nil, err
	}
	return func(namespace string) toolscache.ListerWatcherWithContext {
		keepOptions := func(*metav1.ListOptions) {}
		return toolscache.NewFilteredListWatchFromClient(api, r.Name.Resource, namespace, keepOptions)
	}, nil
}

func (c *Cache) customClient(r Resource) (namespacedClient, error) {
	api, err := c.jsonClient(r.Name.GroupVersion())
	if err != nil {
		return nil, err
	}
	onlyMetadata, err := c.metadataClient(r)
	if err != nil {
		return nil, err
	}
	return func(namespace string) toolscache.ListerWatcherWithContext {
		return customObjects{api: api, onlyMetadata: onlyMetadata(namespace), resource: r, namespace: namespace}
	}, nil
}

// jsonClient returns a client for an API group whose responses are JSON.
func (c *Cache) jsonClient(version schema.GroupVersion) (rest.Interface, error) {
	config := dynamic.ConfigFor(c.mgr.GetConfig())
	config.GroupVersion = &version
	config.APIPath = "/apis"
	config.ContentType = runtime.ContentTypeJSON
	config.AcceptContentTypes = runtime.ContentTypeJSON
	return rest.RESTClientForConfigAndClient(config, c.mgr.GetHTTPClient())
}

// customObjects lists and watches a custom resource. An object that cannot be decoded becomes a placeholder.
type customObjects struct {
	api          rest.Interface
	onlyMetadata toolscache.ListerWithContext
	resource     Resource
	namespace    string
}

func (c customObjects) get(namespace string) *rest.Request {
	return c.api.Get().NamespaceIfScoped(namespace, namespace != metav1.NamespaceAll).Resource(c.resource.Name.Resource)
}

func (c customObjects) open(ctx context.Context, o metav1.ListOptions) (io.ReadCloser, error) {
	return c.get(c.namespace).SpecificallyVersionedParams(&o, metav1.ParameterCodec, metav1.SchemeGroupVersion).Stream(ctx)
}

func (c customObjects) decode(data []byte) (client.Object, error) {
	o := c.resource.Example.DeepCopyObject().(client.Object)
	err := decode.ObjectOrPlaceholder(data, o)
	return o, err
}

// ListWithContext implements toolscache.ListerWithContext.
func (c customObjects) ListWithContext(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	body, err := c.open(ctx, o)
	if apierrors.IsInternalError(err) {
		return c.listOneByOne(ctx, o)
	}
	if err != nil {
		return nil, err
	}
	defer body.Close()
	list := &metainternalversion.List{}
	list.ListMeta, err = decode.EachItem(body, func(data []byte) error {
		item, err := c.decode(data)
		list.Items = append(list.Items, item)
		return err
	})
	return list, err
}

// listOneByOne lists the names, and then gets each object. An older API server, such as that of Kubernetes 1.30, encodes
// a list as one JSON value, which fails if a tenant has nested one object as deeply as JSON may be.
//
// An object may be newer than the list. The watch that follows repeats those changes.
func (c customObjects) listOneByOne(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	listed, err := c.onlyMetadata.ListWithContext(ctx, o)
	if err != nil {
		return nil, err
	}
	names := listed.(*metav1.PartialObjectMetadataList)
	list := &metainternalversion.List{ListMeta: names.ListMeta}
	for _, name := range names.Items {
		data, err := c.get(name.Namespace).Name(name.Name).DoRaw(ctx)
		if apierrors.IsNotFound(err) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("getting %s: %w", client.ObjectKeyFromObject(&name), err)
		}
		item, err := c.decode(data)
		if err != nil {
			return nil, err
		}
		list.Items = append(list.Items, item)
	}
	return list, nil
}

// WatchWithContext implements toolscache.WatcherWithContext.
func (c customObjects) WatchWithContext(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	o.Watch = true
	body, err := c.open(ctx, o)
	if err != nil {
		return nil, err
	}
	events := &eventDecoder{objects: c, body: body, decoder: json.NewDecoder(body)}
	return watch.NewStreamWatcher(events, apierrors.NewClientErrorReporter(http.StatusInternalServerError, http.MethodGet, "ClientWatchDecoding")), nil
}

// eventDecoder is a watch.Decoder.
type eventDecoder struct {
	objects customObjects
	body    io.ReadCloser
	decoder *json.Decoder
}

func (d *eventDecoder) Decode() (watch.EventType, runtime.Object, error) {
	eventType, data, err := decode.Event(d.decoder)
	if err != nil {
		return "", nil, err // not wrapped, because the caller compares it with io.EOF
	}
	if eventType == watch.Error {
		status := &metav1.Status{}
		err := json.Unmarshal(data, status)
		return eventType, status, err
	}
	o, err := d.objects.decode(data)
	return eventType, o, err
}

func (d *eventDecoder) Close() { _ = d.body.Close() }

// APIReader returns a reader without a cache. If its Get cannot decode an object of our API, the error is a
// *decode.Error, and the object is a placeholder.
func (c *Cache) APIReader() (client.Reader, error) {
	api, err := c.jsonClient(v1alpha1.GroupVersion)
	if err != nil {
		return nil, fmt.Errorf("creating the client for %s: %w", v1alpha1.GroupVersion, err)
	}
	return apiReader{Reader: c.mgr.GetAPIReader(), types: c.mgr.GetClient(), api: api}, nil
}

type apiReader struct {
	client.Reader
	types client.Client // only to look up kinds and resources
	api   rest.Interface
}

// Get implements client.Reader.
func (r apiReader) Get(ctx context.Context, key client.ObjectKey, into client.Object, options ...client.GetOption) error {
	kind, err := r.types.GroupVersionKindFor(into)
	if err != nil {
		return err
	}
	_, onlyMetadata := into.(*metav1.PartialObjectMetadata)
	_, isUnstructured := into.(*unstructured.Unstructured)
	if kind.Group != v1alpha1.GroupVersion.Group || onlyMetadata || isUnstructured {
		return r.Reader.Get(ctx, key, into, options...)
	}
	mapping, err := r.types.RESTMapper().RESTMapping(kind.GroupKind(), kind.Version)
	if err != nil {
		return err
	}
	response := r.api.Get().NamespaceIfScoped(key.Namespace, key.Namespace != "").Resource(mapping.Resource.Resource).Name(key.Name).Do(ctx)
	if err := response.Error(); err != nil { // more detailed than the error of Raw
		return err
	}
	data, _ := response.Raw()
	return decode.Object(data, into)
}
