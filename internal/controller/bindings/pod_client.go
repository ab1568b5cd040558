package bindings

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// podClient implements revocation.Pods for one namespace. It does not use the cache, and ignores all options.
type podClient struct {
	*shared
	namespace string
}

func (c podClient) Get(ctx context.Context, name string, _ metav1.GetOptions) (*corev1.Pod, error) {
	pod := &corev1.Pod{}
	err := c.apiReader.Get(ctx, client.ObjectKey{Namespace: c.namespace, Name: name}, pod)
	return pod, err
}

func (c podClient) Patch(ctx context.Context, name string, patchType types.PatchType, patch []byte, _ metav1.PatchOptions, _ ...string) (*corev1.Pod, error) {
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: c.namespace, Name: name}}
	err := c.client.Patch(ctx, pod, client.RawPatch(patchType, patch))
	return pod, err
}

func (c podClient) Update(ctx context.Context, pod *corev1.Pod, _ metav1.UpdateOptions) (*corev1.Pod, error) {
	err := c.client.Update(ctx, pod)
	return pod, err
}
