package podmounts

import (
	"context"
	"errors"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/metadata"
	toolscache "k8s.io/client-go/tools/cache"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// secretWatch holds the names and resource versions of the Secrets that have opted in, in one store per
// watched namespace.
type secretWatch []toolscache.Store

// watchSecrets sends the changes of opted-in Secrets to h. The informers are not in the manager's cache,
// which would start no reconciler until they have synced: a revocation must not depend on access to Secrets.
func watchSecrets(mgr ctrl.Manager, namespaces []string, b *builder.Builder, h handler.EventHandler) (secretWatch, error) {
	api, err := metadata.NewForConfigAndClient(mgr.GetConfig(), mgr.GetHTTPClient())
	if err != nil {
		return nil, err
	}
	if len(namespaces) == 0 {
		namespaces = []string{metav1.NamespaceAll}
	}
	var stores secretWatch
	for _, namespace := range namespaces {
		informer := newSecretInformer(api.Resource(corev1.SchemeGroupVersion.WithResource("secrets")).Namespace(namespace))
		run := manager.RunnableFunc(func(ctx context.Context) error {
			informer.RunWithContext(ctx)
			return nil
		})
		if err := errors.Join(informer.SetTransform(stripSecret), mgr.Add(run)); err != nil {
			return nil, err
		}
		b.WatchesRawSource(&source.Informer{Informer: informer, Handler: h})
		stores = append(stores, informer.GetStore())
	}
	return stores, nil
}

func newSecretInformer(secrets metadata.ResourceInterface) toolscache.SharedIndexInformer {
	const selector = v1alpha1.MountableLabel + "=true"
	return toolscache.NewSharedIndexInformer(&toolscache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			o.LabelSelector = selector
			return secrets.List(ctx, o)
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			o.LabelSelector = selector
			return secrets.Watch(ctx, o)
		},
	}, &metav1.PartialObjectMetadata{}, 0, toolscache.Indexers{})
}

// stripSecret drops all other metadata, because `kubectl apply` repeats a Secret's data in an annotation.
func stripSecret(o any) (any, error) {
	if s, ok := o.(*metav1.PartialObjectMetadata); ok {
		s.ObjectMeta = metav1.ObjectMeta{Namespace: s.Namespace, Name: s.Name, ResourceVersion: s.ResourceVersion}
	}
	return o, nil
}

// version returns the resource version of an opted-in Secret, or "" if the watch has not reported it.
func (w secretWatch) version(namespace, name string) string {
	for _, store := range w {
		if o, exists, _ := store.GetByKey(toolscache.NewObjectName(namespace, name).String()); exists { // a Store returns no error
			return o.(*metav1.PartialObjectMetadata).ResourceVersion
		}
	}
	return ""
}
