package datalayer

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// AttachmentsAnnotation lists a Pod's attachments as a JSON array of [Attachment]. It is
// informational and grants nothing.
const AttachmentsAnnotation = "contents.datalayer.io/attachments"

// The attachment deliveries that result in a mount. Others do not: with "client", for example, the
// sandbox queries a database.
const (
	DeliveryMount       = "mount"
	DeliveryLocalBridge = "local-bridge"
)

// Attachment describes a source of the Contents service and how it is delivered to a sandbox.
type Attachment struct {
	UID string `json:"uid,omitempty"`
	// Kind is the type of the source: "files" (a home folder), "cloud-storage", "volume",
	// "datasource" and others. It is not a [grant.Kind].
	Kind     string `json:"kind,omitempty"`
	Delivery string `json:"delivery,omitempty"`
	// Source is the home folder's path beneath the shared volume, the bucket and prefix, or a volume's
	// PersistentVolumeClaim in the Pod's namespace, as CLAIM or CLAIM/path. It is not written to the annotation.
	Source string     `json:"-"`
	Target string     `json:"target,omitempty"`
	Mode   grant.Mode `json:"mode,omitempty"`
	// Bridge is the uid of the bridge to a user's computer. The bridge's token is stored only in
	// the mount's Secret.
	Bridge string `json:"bridge_uid,omitempty"`
	// AttachedBy identifies the writer of this entry, if a Pod has several writers.
	AttachedBy string `json:"by,omitempty"`
	// Code is set if the sandbox starts without this attachment, and gives the reason.
	Code grant.Code `json:"code,omitempty"`
}

// Mount returns the mount for an attachment, or false if it is not delivered as a mount.
func (a Attachment) Mount() (grant.Mount, bool) {
	m := grant.Mount{UID: a.UID, Source: a.Source, Target: a.Target}
	switch {
	case a.Delivery == DeliveryLocalBridge:
		m.Kind, m.Source, m.AllowExec = grant.KindBridge, a.Bridge, true
		m.Secret = BridgeSecretName(a.Bridge)
	case a.Delivery == DeliveryMount && a.Kind == string(grant.KindHome):
		m.Kind, m.AllowExec = grant.KindHome, true
	case a.Delivery == DeliveryMount && a.Kind == string(grant.KindBucket):
		m.Kind = grant.KindBucket
	case a.Delivery == DeliveryMount && a.Kind == string(grant.KindVolume):
		m.Kind, m.AllowExec = grant.KindVolume, true
	default:
		return grant.Mount{}, false
	}
	m.Mode = cmp.Or(a.Mode, grant.ReadWrite)
	return m, true
}

// BridgeSecretName returns the name of the Secret that holds a bridge's mount-token and relay-url.
func BridgeSecretName(bridge string) string { return "bridge-" + strings.ToLower(bridge) }

// addAttachment adds an attachment and its mount. If the mount is unavailable, it sets the
// attachment's Code instead of failing the launch.
func (w *resolver) addAttachment(field string, a Attachment) {
	m, isMounted := a.Mount()
	info, _ := m.Kind.Info()
	lacksCredentials := info.NeedsCredentials && !w.launch.Credentials
	switch {
	case !isMounted:
		a.Target = ""
	case w.checkSupported(m) != nil || lacksCredentials:
		a.Code = grant.CodeGatewayKindOff
	case m.Kind == grant.KindBridge && a.Bridge == "":
		a.Code = grant.CodeBridgeNotPrepared
	default:
		if m.Kind == grant.KindBucket {
			m.Secret = SecretName(w.launch.Pod, m.Target)
		}
		w.addMount(field, m)
	}
	w.result.Attachments = append(w.result.Attachments, a)
}

// PodAttachments returns the attachments in a Pod's annotation.
func PodAttachments(p *corev1.Pod) (all []Attachment) {
	_ = json.Unmarshal([]byte(p.Annotations[AttachmentsAnnotation]), &all) // an invalid annotation counts as empty
	return all
}

// SetAttachments replaces a Pod's attachments annotation, or removes it if there are no
// attachments. pod.UID must be set. The error wraps [client.ErrPodNotFound], the context's error or an API
// error.
func SetAttachments(ctx context.Context, pods corev1client.PodsGetter, pod client.PodRef, attachments ...Attachment) error {
	var value *string
	if len(attachments) > 0 {
		text, err := json.Marshal(attachments)
		if err != nil {
			return fmt.Errorf("encode the attachments: %w", err)
		}
		value = new(string(text))
	}
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{"uid": pod.UID, "annotations": map[string]*string{AttachmentsAnnotation: value}}})
	if err != nil {
		return fmt.Errorf("encode the patch: %w", err)
	}
	_, err = pods.Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, body, metav1.PatchOptions{})
	if err == nil {
		return nil
	}
	current, getErr := notfound.GetPod(ctx, pods, pod.Namespace, pod.Name)
	isRecreated := getErr == nil && current.UID != pod.UID
	if isRecreated || notfound.IsPodConfirmed(getErr, pod.Name) {
		err = fmt.Errorf("%w: %w", client.ErrPodNotFound, err)
	}
	return fmt.Errorf("set the attachments of Pod %s/%s: %w", pod.Namespace, pod.Name, err)
}
