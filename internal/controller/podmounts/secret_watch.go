package podmounts

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

// secretWatch holds the names and resource versions of the Secrets that have opted in. It keeps no annotations,
// because `kubectl apply` repeats a Secret's data in one.
type secretWatch struct{ informers.Set }

func watchSecrets(mgr ctrl.Manager, namespaces []string) (secretWatch, error) {
	set, err := informers.AddMetadata(mgr, namespaces, corev1.SchemeGroupVersion.WithResource("secrets"), v1alpha1.MountableLabel+"=true")
	return secretWatch{set}, err
}

// version returns the resource version of an opted-in Secret, or "" if the watch has not reported it.
func (w secretWatch) version(namespace, name string) string {
	if o, ok := w.Get(namespace, name).(*metav1.PartialObjectMetadata); ok {
		return o.ResourceVersion
	}
	return ""
}
