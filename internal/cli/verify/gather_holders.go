package verify

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// HolderFacts is the state of the holders. Gather reads it only if volumes or images are enabled.
type HolderFacts struct {
	// Pods are the holders that existed at Time.
	Pods Fetched[[]corev1.Pod]
	Time time.Time
	// DryRuns has an entry for each checked namespace. If all are served, it has those with gateway Pods.
	DryRuns []HolderDryRun
}

// HolderDryRun holds the API server's responses to two requests to create a Pod.
type HolderDryRun struct {
	Namespace string
	// Forged is the error for a Pod with a holder's name, which admission must refuse.
	Forged error
	// Similar is the error for a Pod with a holder's spec and an ordinary name. If images are enabled, it has an
	// image volume. It meets the same ResourceQuotas, LimitRanges and webhooks as a holder.
	Similar error
}

// holderKinds returns the kinds with holders that the agents serve.
func (f Facts) holderKinds() []grant.Kind {
	var kinds []grant.Kind
	for _, kind := range []grant.Kind{grant.KindVolume, grant.KindImage} {
		variable := "DATALAYER_NODE_MOUNT_GATEWAY_" + strings.ToUpper(string(kind)) + "S"
		if slices.ContainsFunc(f.DaemonSets.Value, func(ds appsv1.DaemonSet) bool {
			value, _ := agentSetting(ds, variable, "")
			enabled, _ := parseBool(value)
			return enabled
		}) {
			kinds = append(kinds, kind)
		}
	}
	return kinds
}

// controllerFlag returns the value of a flag of the first controller, or "".
func (f Facts) controllerFlag(flag string) string {
	for _, d := range f.Controllers.Value {
		for _, c := range d.Spec.Template.Spec.Containers {
			if value, ok := flagValue(c.Args, flag); ok && c.Name == agentclient.ControllerContainer {
				return value
			}
		}
	}
	return ""
}

func (c Cluster) holderFacts(ctx context.Context, f Facts) HolderFacts {
	if len(f.holderKinds()) == 0 {
		return HolderFacts{}
	}
	h := HolderFacts{Pods: fetched(c.holders(ctx, f.checkedNamespaces())), Time: time.Now()}
	for _, namespace := range f.dryRunNamespaces() {
		h.DryRuns = append(h.DryRuns, HolderDryRun{
			Namespace: namespace,
			Forged:    c.dryRunHolder(ctx, f, namespace, holder.NamePrefix, grant.KindVolume),
			Similar:   c.dryRunHolder(ctx, f, namespace, "node-mounts-verify-", f.holderKinds()[len(f.holderKinds())-1]),
		})
	}
	return h
}

func (f Facts) dryRunNamespaces() []string {
	if checked := f.checkedNamespaces(); !slices.Contains(checked, "") {
		return checked
	}
	var all []string
	for _, p := range f.Pods.Value {
		all = append(all, p.Namespace)
	}
	if len(all) == 0 {
		return []string{metav1.NamespaceDefault}
	}
	return slices.Compact(slices.Sorted(slices.Values(all)))
}

func (c Cluster) holders(ctx context.Context, namespaces []string) ([]corev1.Pod, error) {
	var all []corev1.Pod
	for _, ns := range namespaces {
		found, err := listPaged[corev1.Pod](ctx, metav1.ListOptions{LabelSelector: holder.Label}, func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			return c.API.CoreV1().Pods(ns).List(ctx, o)
		})
		if err != nil {
			return nil, err
		}
		all = append(all, found...)
	}
	return all, nil
}

// dryRunHolder asks the API server whether it would create a Pod with the controller's settings for holders.
func (c Cluster) dryRunHolder(ctx context.Context, f Facts, namespace, namePrefix string, kind grant.Kind) error {
	pod := holderLike(namePrefix, f.controllerFlag("holder-image"), kind)
	for flag, field := range map[string]any{"holder-resources": &pod.Spec.Containers[0].Resources, "holder-labels": &pod.Labels, "holder-annotations": &pod.Annotations} {
		if text := f.controllerFlag(flag); text != "" {
			if err := json.Unmarshal([]byte(text), field); err != nil {
				return fmt.Errorf("parsing the controller's --%s: %w", flag, err)
			}
		}
	}
	// The LimitRanges matter only if there are any, so a user who may not list them still gets a result.
	var ranges []corev1.LimitRange
	if list, err := c.API.CoreV1().LimitRanges(namespace).List(ctx, metav1.ListOptions{}); err == nil {
		ranges = list.Items
	}
	pod.Spec.Containers[0].Resources = podinfo.HolderResources(pod.Spec.Containers[0].Resources, ranges)
	_, err := c.API.CoreV1().Pods(namespace).Create(ctx, pod, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	return err
}

// holderLike returns a Pod with the fields of a holder that admission looks at.
func holderLike(namePrefix, image string, kind grant.Kind) *corev1.Pod {
	source := corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "node-mounts-verify"}}
	if kind == grant.KindImage {
		source = corev1.VolumeSource{Image: &corev1.ImageVolumeSource{Reference: image, PullPolicy: corev1.PullAlways}}
	}
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{GenerateName: namePrefix},
		Spec: corev1.PodSpec{
			RestartPolicy: corev1.RestartPolicyNever, AutomountServiceAccountToken: new(false), ShareProcessNamespace: new(true),
			SecurityContext: &corev1.PodSecurityContext{
				RunAsNonRoot: new(true), SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
			},
			Containers: []corev1.Container{{
				Name: holder.Container, Image: image,
				VolumeMounts: []corev1.VolumeMount{{Name: holder.Volume, MountPath: holder.MountPath}},
				SecurityContext: &corev1.SecurityContext{
					AllowPrivilegeEscalation: new(false), ReadOnlyRootFilesystem: new(true),
					Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
				},
			}},
			Volumes: []corev1.Volume{{Name: holder.Volume, VolumeSource: source}},
		},
	}
}
