package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// A share that is killed leaves its binding and its Secret until its Pod is deleted. They count against the bridges
// of that Pod, and against the user's objects and Secrets in the namespace. The command may only be asleep or
// reconnecting, so they are removed only to make room for a new share.

// crowdedShares is the number of shares in a namespace from which a new one replaces an abandoned one. It is well
// below the limit, because the controller takes a moment to delete a user's Secret and to count again.
const crowdedShares = v1alpha1.MaxBridgeSecrets / 2

// makeRoom removes one of the owner's abandoned shares, if the Pod or the namespace is short of room for another.
func (b *binder) makeRoom(ctx context.Context, relay admin.Client, owner string) error {
	shares, err := b.ownShares(ctx, owner)
	if err != nil {
		return err
	}
	bridgesInPod := slices.DeleteFunc(grant.Decode(b.pod.Annotations[b.names.Mounts]).Mounts, func(m grant.Mount) bool {
		return m.Kind != grant.KindBridge
	})
	if len(bridgesInPod) >= grant.MaxBridges {
		maps.DeleteFunc(shares, func(_ string, o v1alpha1.MountBinding) bool { return o.Spec.Pods.UID != b.ref.UID })
	} else if len(shares) < crowdedShares {
		return nil
	}
	// The relay is asked second, so it knows the bridge of every share that has not ended.
	list, err := relay.List(ctx)
	if err != nil {
		return err
	}
	uid, found := firstToReplace(shares, list.Bridges)
	if !found {
		return nil
	}
	old := shares[uid]
	fmt.Fprintln(b.errOut, cmdline.Sanitize(fmt.Sprintf("removing your abandoned share %s from the Pod %s, to make room", targetOf(old), old.Spec.Pods.Name)))
	_ = relay.Revoke(ctx, uid) // it may have ended
	if old.Spec.Pods.UID == b.ref.UID {
		err = b.remove(ctx, mountsOf(old))
	} else {
		err = b.bindings.Delete(ctx, &old)
	}
	if err != nil {
		return fmt.Errorf("remove the abandoned share %s: %w", old.Name, err)
	}
	return b.deleteSecret(ctx, old.Spec.Mounts[0].Grant().Secret)
}

// ownShares returns the caller's bindings that share has created in the namespace, by the UIDs of their bridges.
func (b *binder) ownShares(ctx context.Context, owner string) (map[string]v1alpha1.MountBinding, error) {
	all, err := listCustom[v1alpha1.MountBinding](ctx, b.session, b.ref.Namespace, "mountbindings")
	if err != nil {
		return nil, fmt.Errorf("list the MountBindings in %s: %w", b.ref.Namespace, err)
	}
	shares := map[string]v1alpha1.MountBinding{}
	for _, o := range all {
		if _, isOwn := b.ownerOf(grant.Copy{User: o.Spec.UserID()}); isOwn && isShareOf(o, owner) {
			shares[o.Spec.Mounts[0].Grant().Source] = o
		}
	}
	return shares, nil
}

// isShareOf reports whether share has created a binding for a bridge of this owner.
func isShareOf(o v1alpha1.MountBinding, owner string) bool {
	if len(o.Spec.Mounts) != 1 {
		return false
	}
	m := o.Spec.Mounts[0].Grant()
	return m.Secret == bridgeSecretName(admin.Bridge{UID: m.Source, Owner: owner})
}

// firstToReplace returns the UID of a share's bridge that has ended, or else of one that is abandoned.
func firstToReplace(shares map[string]v1alpha1.MountBinding, bridges []admin.State) (uid string, found bool) {
	var states []admin.State
	for _, uid := range slices.Sorted(maps.Keys(shares)) {
		i := slices.IndexFunc(bridges, func(s admin.State) bool { return s.UID == uid })
		if i < 0 {
			return uid, true
		}
		states = append(states, bridges[i])
	}
	return admin.FirstAbandoned(states)
}
