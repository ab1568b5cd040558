package localbridge

import (
	"context"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/credentials"
)

// Owners returns the UIDs of the Sandbox and the SandboxClaim that a Pod belongs to, if any. It
// must not rely on the Pod's own owner references or labels, which the Pod's creator controls.
type Owners func(ctx context.Context, namespace, name, uid string) ([]string, error)

// CheckSandbox returns a *secret.RefusedError if the mount token in data is bound to a sandbox, and the
// Pod in ref is not that sandbox. Any other error is temporary.
//
// It trusts the token without verifying its signature: the relay refuses a token that was altered.
func (r *Runner) CheckSandbox(ctx context.Context, data secret.Data, ref secret.Ref) error {
	sandbox := sandboxOf(data)
	if sandbox == "" {
		return nil
	}
	boundByName := ref.PodName != "" && sandbox == ref.Namespace+"/"+ref.PodName
	if boundByName || sandbox == ref.PodUID {
		return nil
	}
	if r.Owners != nil && ref.PodName != "" {
		owners, err := r.Owners(ctx, ref.Namespace, ref.PodName, ref.PodUID)
		if err != nil {
			return fmt.Errorf("look up the Pod's Sandbox: %w", err)
		}
		if slices.Contains(owners, sandbox) {
			return nil
		}
	}
	// Do not name the bound sandbox: the reader of this message may not be allowed to read the
	// Secret.
	return &secret.RefusedError{Reason: fmt.Sprintf(
		"the bridge is bound to another sandbox: create a bridge whose sandbox_uid is %s/%s, or the uid of this Pod, its Sandbox or its SandboxClaim",
		ref.Namespace, ref.PodName)}
}

// sandboxOf returns the sandbox that the mount token in data is bound to, or "" if it is not bound.
func sandboxOf(data secret.Data) string {
	return conn.Sandbox(data.Text(admin.KeyMountToken))
}

// parseBoundTo returns a parse function that also requires the token to be bound to sandbox. The
// process gets its token from a later read of the Secret, which must not replace the token that
// CheckSandbox saw with another sandbox's.
func parseBoundTo(sandbox string) credentials.Parse {
	return func(data secret.Data, name string) (credentials.Credential, error) {
		c, err := parse(data, name)
		if err != nil {
			return nil, err
		}
		if sandboxOf(data) != sandbox {
			return nil, &secret.RefusedError{Reason: fmt.Sprintf("the %q of the Secret %q is now bound to another sandbox: restore this bridge's token", admin.KeyMountToken, name)}
		}
		return c, nil
	}
}
