package v1alpha1

import (
	"math"
	"slices"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

const (
	// HomeTarget is where a sandbox's $HOME is mounted.
	HomeTarget = "agent"
	// DefaultHomeSize is the size in bytes of the workspace that keeps $HOME, unless the policy allows less.
	DefaultHomeSize = 1 << 30
)

// SandboxHome configures the workspace that keeps a sandbox's $HOME. A change applies to the next Pod.
//
// +kubebuilder:validation:MinProperties=1
type SandboxHome struct {
	// disabled leaves $HOME on the Pod's disk, so that sleep deletes it.
	//
	// +optional
	Disabled bool `json:"disabled,omitzero"`
	// size is the workspace's minimum size, from 16Mi to 4Ti. Defaults to the smaller of 1Gi and the policy rule's maxSize.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))`,message="must be from 16Mi to 4Ti, in Mi, Gi, Ti, M, G or T without a B, such as 500Mi or 1.5Gi"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// fork is a checkpoint of another sandbox's $HOME, from which that of a new sandbox starts.
	//
	// +optional
	Fork *ForkSource `json:"fork,omitempty"`
}

// HomeName returns the name of the Workspace that keeps the $HOME of a user's sandbox with this workdir.
func HomeName(a Access, workdir string) string {
	if a.Author != nil {
		return objectname.Home("", a.UserID()+"/"+workdir)
	}
	return objectname.Home(objectname.Prefix(a.PolicyName(), a.User), a.UserID()+"/"+workdir)
}

// KeptHome returns the name and the minimum size of the workspace that keeps a sandbox's $HOME, or "". The spec decides at
// each wake, and the status holds that decision for the life of the Pod.
func (o *MountBinding) KeptHome() (name string, size *resource.Quantity) {
	workdir, sandbox := o.Workdir(), o.Spec.Sandbox
	switch {
	case workdir == "", o.hasMountAt(rootfs.Target):
		return "", nil
	case !o.HasWakeRequest():
		return o.Status.Sandbox.Home, o.Status.Sandbox.HomeSize
	case sandbox.IdleTimeoutSeconds == 0, sandbox.Home.Disabled:
		return "", nil
	}
	return HomeName(o.Spec.Access, workdir), sandbox.Home.Size
}

// MountsHome reports whether the controller mounts the result of [MountBinding.KeptHome]. A mount in the spec wins.
func (o *MountBinding) MountsHome() bool {
	name, _ := o.KeptHome()
	return name != "" && !slices.ContainsFunc(o.Spec.Mounts, func(m Mount) bool { return m.Target == HomeTarget && !m.KeepsHome() })
}

func (o *MountBinding) hasMountAt(target string) bool {
	return slices.ContainsFunc(o.Spec.Mounts, func(m Mount) bool { return m.Target == target })
}

// AddHome appends the mount that keeps a sandbox's $HOME to spec.mounts, if it has one. The controllers read each object
// in this form, and never store it so.
func (o *MountBinding) AddHome() {
	name, size := o.KeptHome()
	if name == "" || o.hasMountAt(HomeTarget) {
		return
	}
	// Each wake applies the template again, so a $HOME that its user has deleted returns. It must then be empty, also in a fork.
	sandbox := o.Spec.Sandbox
	template := &WorkspaceTemplate{HomeOf: o.Workdir(), Size: size, Attempt: int32(sandbox.WakeRequest % math.MaxInt32)}
	if isFirstPod := sandbox.WakeRequest == 1 || !o.Status.Sandbox.HasRun; isFirstPod {
		template.Fork = sandbox.Home.Fork
	}
	o.Spec.Mounts = append(slices.Clip(o.Spec.Mounts), Mount{Target: HomeTarget, Workspace: &WorkspaceSource{Name: name, Template: template}})
}

// KeepsHome reports whether [MountBinding.AddHome] has added the mount.
func (m Mount) KeepsHome() bool {
	return m.Workspace != nil && m.Workspace.Template != nil && m.Workspace.Template.HomeOf != ""
}

// IsHome reports whether the workspace keeps the $HOME of its owner's sandbox.
func (w *Workspace) IsHome() bool {
	return w.Spec.HomeOf != "" && w.Name == HomeName(w.Spec.Access, w.Spec.HomeOf)
}
