package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
)

// AttachmentsAnnotation tells what is attached to a Pod: a JSON list of
// [Attachment]. It grants nothing.
const AttachmentsAnnotation = "contents.datalayer.io/attachments"

// The deliveries of attachments that come to mounts. There are others, such as
// "client": a database is queried, and not mounted.
const (
	DeliveryMount       = "mount"
	DeliveryLocalBridge = "local-bridge"
)

// Attachment is a source of the Contents service, and how it reaches a sandbox.
type Attachment struct {
	UID string `json:"uid,omitempty"`
	// Kind is what the source is: "files" (a home folder), "cloud-storage", "volume",
	// "datasource" and others. It is no kind of a grant.
	Kind     string `json:"kind,omitempty"`
	Delivery string `json:"delivery,omitempty"`
	// Source is the home folder's path beneath the shared claim, or the bucket with a
	// prefix. A Pod does not tell it.
	Source string     `json:"-"`
	Target string     `json:"target,omitempty"`
	Mode   grant.Mode `json:"mode,omitempty"`
	// Bridge is the uid of the bridge to a person's own computer. Its token is in the
	// Secret of the mount alone.
	Bridge string `json:"bridge_uid,omitempty"`
	// AttachedBy is who has attached it, where several do.
	AttachedBy string `json:"by,omitempty"`
	// Code says why the sandbox starts without it.
	Code grant.Code `json:"code,omitempty"`
}

// Mount is what an attachment is mounted as, and false where it is nothing to mount:
// a volume has a claim of its own, which a running Pod cannot be given.
func (a Attachment) Mount() (grant.Mount, bool) {
	m := grant.Mount{UID: a.UID, Source: a.Source, Target: a.Target}
	switch {
	case a.Delivery == DeliveryLocalBridge:
		m.Kind, m.Source, m.AllowExec = grant.KindLocalBridge, a.Bridge, true
		m.Secret = BridgeSecretName(a.Bridge)
	case a.Delivery == DeliveryMount && a.Kind == string(grant.KindFiles):
		m.Kind, m.AllowExec = grant.KindFiles, true
	case a.Delivery == DeliveryMount && a.Kind == string(grant.KindCloudStorage):
		m.Kind = grant.KindCloudStorage
	default:
		return grant.Mount{}, false
	}
	m.Mode = cmp.Or(a.Mode, grant.ReadWrite)
	return m, true
}

// BridgeSecretName is the name of the Secret with a bridge's mount-token and relay-url.
func BridgeSecretName(bridge string) string { return "bridge-" + strings.ToLower(bridge) }

// addAttachment grants what an attachment comes to. A sandbox starts without one that
// cannot be had.
func (w *resolver) addAttachment(field string, a Attachment) {
	m, isMounted := a.Mount()
	info, _ := m.Kind.Info()
	switch {
	case !isMounted:
		a.Target = ""
	case w.checkSupported(info, m) != nil || info.NeedsCredentials && !w.launch.Credentials:
		a.Code = grant.CodeGatewayKindOff
	case m.Kind == grant.KindLocalBridge && a.Bridge == "":
		a.Code = grant.CodeBridgeNotPrepared
	default:
		if m.Kind == grant.KindCloudStorage {
			m.Secret = SecretName(w.launch.Pod, m.Target)
		}
		w.addMount(field, m)
	}
	w.result.Attachments = append(w.result.Attachments, a)
}

// PodAttachments is what a Pod tells of its attachments.
func PodAttachments(p *corev1.Pod) (all []Attachment) {
	_ = json.Unmarshal([]byte(p.Annotations[AttachmentsAnnotation]), &all) // what cannot be read says nothing
	return all
}

// SetAttachments says on a Pod what is attached to it, in the place of what was said before.
// The Pod is named with its uid. Errors: ErrGone, that of ctx, or the API's.
func (c *Client) SetAttachments(ctx context.Context, pod PodRef, attachments ...Attachment) error {
	var value *string
	if len(attachments) > 0 {
		text, err := json.Marshal(attachments)
		if err != nil {
			return err
		}
		s := string(text)
		value = &s
	}
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{"uid": pod.UID, "annotations": map[string]*string{AttachmentsAnnotation: value}}})
	if err != nil {
		return err
	}
	_, err = c.pods.Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, body, metav1.PatchOptions{})
	if err == nil {
		return nil
	}
	if _, gone := c.getPod(ctx, pod); errors.Is(gone, ErrPodNotFound) { // or another has its name
		err = gone
	}
	return podError("tell the attachments of", pod, err)
}
