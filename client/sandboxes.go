package client

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// userLabel names the owner of a SandboxClaim, as the digest of the user, a dot, and the digest of the policy.
// python/src/node_mounts/_users.py computes the same value.
const userLabel = "mounts.datalayer.io/user-digest"

func labelDigest(name string) string { return fmt.Sprintf("%.12x", sha256.Sum256([]byte(name))) }

// Sandbox is a SandboxClaim that the Python package's SandboxClient has created.
type Sandbox struct {
	metav1.ObjectMeta `json:"metadata"`
}

// BelongsTo reports whether a service has created the sandbox for the user.
func (s *Sandbox) BelongsTo(user User) bool {
	name, policy, _ := strings.Cut(s.Labels[userLabel], ".")
	isSameUser := !user.IsAuthor && name == labelDigest(user.Name)
	matchesPolicy := user.Policy == "" || policy == labelDigest(user.Policy)
	return isSameUser && matchesPolicy
}

// HasSameOwner reports whether both sandboxes belong to one user under one policy.
func (s *Sandbox) HasSameOwner(other Sandbox) bool {
	return s.Labels[userLabel] == other.Labels[userLabel]
}

// sandboxSelector returns a label selector for at least the user's sandboxes.
func (u User) sandboxSelector() string {
	if u.Policy == "" {
		return userLabel
	}
	return userLabel + "=" + labelDigest(u.Name) + "." + labelDigest(u.Policy)
}

// listSandboxes returns nothing where agent-sandbox is not installed.
func (c *Users) listSandboxes(ctx context.Context, namespace, selector string) ([]Sandbox, error) {
	result := ofClaims(c.api.Get(), namespace).Param("labelSelector", selector).Do(ctx)
	response, err := result.Raw()
	if apierrors.IsForbidden(err) {
		// Authorization comes first, so only discovery shows whether the resource exists.
		err = c.api.Get().AbsPath("/apis", agentsandbox.Claims().APIVersion).Do(ctx).Error()
	}
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	if err := result.Error(); err != nil {
		return nil, fmt.Errorf("list the SandboxClaims: %w", err)
	}
	var list struct {
		Items []Sandbox `json:"items"`
	}
	if err := json.Unmarshal(response, &list); err != nil {
		return nil, fmt.Errorf("decode the SandboxClaims: %w", err)
	}
	return list.Items, nil
}

// deleteSandbox leaves a later claim with the same name alone.
func (c *Users) deleteSandbox(ctx context.Context, s *Sandbox) error {
	options, err := json.Marshal(metav1.NewPreconditionDeleteOptions(string(s.UID)))
	if err == nil {
		err = ofClaims(withJSON(c.api.Delete()), s.Namespace).Name(s.Name).Body(options).Do(ctx).Error()
	}
	if err != nil {
		return fmt.Errorf("delete the SandboxClaim %s/%s: %w", s.Namespace, s.Name, err)
	}
	return nil
}

// EndSandbox deletes the SandboxClaim, if any, that the Python package has created with the workspace as its workdir.
// Call it after deleting the workspace, because the sandbox would otherwise keep the workspace mounted.
func (c *Workspaces) EndSandbox(ctx context.Context, w *v1alpha1.Workspace) error {
	user := w.Spec.User
	if w.Spec.Author != nil {
		user = ""
	}
	// Names.to_claim in python/src/node_mounts/_object_names.py derives the same name.
	name := fmt.Sprintf("workspace-%.16x", sha256.Sum256([]byte(w.Spec.PolicyName()+"/"+w.Name+"/"+user)))
	err := ofClaims(c.api.Delete(), w.Namespace).Name(name).Do(ctx).Error()
	if err == nil || apierrors.IsNotFound(err) || apierrors.IsForbidden(err) { // not every caller uses agent-sandbox
		return nil
	}
	return fmt.Errorf("end the sandbox of the workspace %s: %w", w.Name, err)
}

func ofClaims(r *rest.Request, namespace string) *rest.Request {
	claims := agentsandbox.Claims()
	return r.AbsPath("/apis", claims.APIVersion).Namespace(namespace).Resource(claims.Plural).SetHeader("Accept", runtime.ContentTypeJSON)
}
