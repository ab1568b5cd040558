package podmounts

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/awscreds"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
)

// folder is what an object asks for, by a mount or an attachment.
type folder struct {
	v1alpha1.Mount
	of         *v1alpha1.PodMounts
	isAttached bool // the Pod starts without it where it cannot be had
}

// folders are those of an object. The others of its attachments are only told, and those that cannot be
// had are problems.
func (c *Controller) folders(o *v1alpha1.PodMounts) (folders []folder, attached []client.Attachment, problems []problem) {
	for _, m := range o.Spec.Mounts {
		folders = append(folders, folder{m, o, false})
	}
	for _, a := range o.Spec.Attachments {
		told := client.Attachment{
			UID: a.UID, Kind: a.Kind, Delivery: a.Delivery, Source: a.Source, Target: a.Target, Mode: grant.Mode(a.Mode),
			Bridge: a.Bridge, AttachedBy: o.Origin(),
		}
		m, isMounted := told.Mount()
		told.Source = ""
		f := folder{v1alpha1.Mount{
			Kind: string(m.Kind), Source: m.Source, Target: a.Target, Mode: string(m.Mode), AllowExec: &m.AllowExec, Role: a.Role,
		}, o, true}
		switch {
		case !isMounted:
			told.Target = ""
		case !slices.Contains(c.Serves, m.Kind):
			problems = append(problems, f.problem(grant.Mount{}, grant.CodeGatewayKindOff, "no agent here mounts the kind "+string(m.Kind)))
		case m.Kind == grant.KindLocalBridge && a.Bridge == "":
			problems = append(problems, f.problem(grant.Mount{}, grant.CodeBridgeNotPrepared, "it has no bridge yet"))
		default:
			folders = append(folders, f)
		}
		attached = append(attached, told)
	}
	return folders, attached, problems
}

// tellAttached says on a Pod what objects have attached to it, beside what others have.
func (c *Controller) tellAttached(ctx context.Context, p *corev1.Pod, w wanted) error {
	text := p.Annotations[client.AttachmentsAnnotation]
	if text == "" && len(w.attached) == 0 {
		return nil
	}
	before := client.PodAttachments(p)
	now := slices.DeleteFunc(slices.Clone(before), func(a client.Attachment) bool { return isOurs(a.AttachedBy) })
	problems := slices.Concat(w.problems, c.refused(p, w.desiredMounts))
	for _, a := range w.attached {
		for _, pr := range problems {
			if v1alpha1.OriginUID(a.AttachedBy) == pr.of && a.Target == pr.target {
				a.Code = pr.code
			}
		}
		now = append(now, a)
	}
	if slices.Equal(before, now) {
		return nil
	}
	text = ""
	if len(now) > 0 {
		all, err := json.Marshal(now)
		if err != nil {
			return err
		}
		text = string(all)
	}
	_, err := c.annotate(ctx, p, map[string]string{client.AttachmentsAnnotation: text})
	return err
}

// bridgeLife is the longest that a relay keeps a bridge: its token is not renewed.
const bridgeLife = 30 * 24 * time.Hour

// bridge is what the Secret of a Pod's mount has from that of the bridge.
func (c *Controller) bridge(ctx context.Context, p *corev1.Pod, m grant.Mount) (data map[string][]byte, ends time.Time, err error) {
	name := client.BridgeSecretName(m.Source)
	s, err := c.Secrets.Secrets(p.Namespace).Get(ctx, name, metav1.GetOptions{})
	if err != nil && !apierrors.IsNotFound(err) {
		return nil, ends, err
	}
	if err == nil && len(s.OwnerReferences) > 0 {
		return nil, ends, &grant.Refusal{Key: m.Target, Code: grant.CodeSecretRefused, Message: "the Secret " + name + " belongs to somebody else: it has an owner"}
	}
	if err != nil || len(s.Data[admin.KeyMountToken]) == 0 || len(s.Data[admin.KeyRelayURL]) == 0 {
		return nil, ends, &grant.Refusal{
			Key: m.Target, Code: grant.CodeBridgeNotPrepared,
			Message: "there is no Secret " + name + " with " + admin.KeyMountToken + " and " + admin.KeyRelayURL + " yet",
		}
	}
	ends = time.Now().Add(bridgeLife)
	return map[string][]byte{
		admin.KeyMountToken: s.Data[admin.KeyMountToken], admin.KeyRelayURL: s.Data[admin.KeyRelayURL],
		awscreds.KeyExpiration: []byte(ends.UTC().Format(time.RFC3339)),
	}, ends, nil
}
