// Package v1alpha1 defines the custom resources of Node Mounts:
//
//   - [MountBinding] mounts directories into running Pods.
//   - [MountSnapshot] keeps a checkpoint of a workspace under its own name.
//   - [Workspace] is a writable copy that outlives its Pod.
//   - [RetainedData] shows the files of a deleted workspace or snapshot.
//   - [MountExport] authorizes one download of the changes in a snapshot or a workspace.
//   - [MountPolicy] defines what the objects above may mount, and how much.
//   - [MountRestriction] lists the users who may create no more objects.
//
// Register the types with [AddToScheme], and create objects with a controller-runtime client. The controller writes
// each binding's mounts into the grant annotations of the selected Pods, and reports the results in its status.
// [Mount.Grant] and [MountOf] convert between the two forms of a mount.
//
// +kubebuilder:object:generate=true
// +groupName=mounts.datalayer.io
package v1alpha1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// GroupVersion is the API group and version of this package.
var GroupVersion = schema.GroupVersion{Group: "mounts.datalayer.io", Version: "v1alpha1"}

// AddToScheme registers the types of this package with a scheme.
func AddToScheme(s *runtime.Scheme) error {
	s.AddKnownTypes(GroupVersion, &MountBinding{}, &MountBindingList{}, &MountSnapshot{}, &MountSnapshotList{}, &MountPolicy{}, &MountPolicyList{},
		&Workspace{}, &WorkspaceList{}, &MountExport{}, &MountExportList{},
		&MountRestriction{}, &MountRestrictionList{}, &RetainedData{}, &RetainedDataList{})
	metav1.AddToGroupVersion(s, GroupVersion)
	return nil
}
