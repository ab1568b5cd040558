package cli_test

import (
	"context"

	"github.com/rogpeppe/go-internal/testscript"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// holder SUFFIX POD KIND SOURCE [MESSAGE]: the controller has created a holder for the Pod. With a
// message, it is scheduled and kubelet has emitted that Event.
func (w *world) holder(ts *testscript.TestScript, _ bool, args []string) {
	ctx, ns := context.Background(), namespaceOf(ts)
	tenant, err := w.api.CoreV1().Pods(ns).Get(ctx, args[1], metav1.GetOptions{})
	ts.Check(err)
	key, _ := holder.KeyFor(podinfo.Read(tenant, grant.NamesFor(""), grant.DefaultVolumeName), grant.Kind(args[2]), args[3])
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: holder.NamePrefix + args[0], Labels: map[string]string{holder.Label: key.ID()}},
		Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: holder.Container, Image: "holder"}}},
	}
	if len(args) > 4 {
		p.Spec.NodeName = tenant.Spec.NodeName
	}
	p, err = w.api.CoreV1().Pods(ns).Create(ctx, p, metav1.CreateOptions{})
	ts.Check(err)
	if len(args) > 4 {
		_, err = w.api.CoreV1().Events(ns).Create(ctx, &corev1.Event{
			ObjectMeta:     metav1.ObjectMeta{GenerateName: p.Name},
			InvolvedObject: corev1.ObjectReference{Kind: "Pod", Namespace: ns, Name: p.Name, UID: p.UID},
			Source:         corev1.EventSource{Component: "kubelet"}, Message: args[4],
		}, metav1.CreateOptions{})
		ts.Check(err)
	}
}
