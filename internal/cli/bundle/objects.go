package bundle

import (
	"cmp"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// The source components of our own Events.
const (
	agentComponent      = "node-mounts-agent"
	controllerComponent = "node-mounts-controller"
)

// Fields holds the allow-listed fields of an object, for encoding as JSON.
type Fields map[string]any

// each returns the allow-listed fields of every item.
func each[T any](items []T, allow func(T) Fields) []Fields {
	out := []Fields{}
	for _, item := range items {
		out = append(out, allow(item))
	}
	return out
}

// metadata omits annotations, which can hold anything.
func metadata(m metav1.ObjectMeta) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Namespace: m.Namespace, Name: m.Name, UID: m.UID, Generation: m.Generation, Labels: m.Labels, OwnerReferences: m.OwnerReferences,
		CreationTimestamp: m.CreationTimestamp, DeletionTimestamp: m.DeletionTimestamp, Finalizers: m.Finalizers,
	}
}

// Pod returns the fields of p that affect mounts. It omits environment variables, commands,
// arguments, probes and hooks, and all status messages, in which kubelet may repeat them.
func Pod(p *corev1.Pod) Fields {
	return Fields{
		"metadata": metadata(p.ObjectMeta), "spec": podSpec(p.Spec), "phase": p.Status.Phase, "reason": p.Status.Reason,
		"conditions": each(p.Status.Conditions, func(c corev1.PodCondition) Fields {
			return Fields{"type": c.Type, "status": c.Status, "reason": c.Reason, "since": c.LastTransitionTime}
		}),
		"containerStatuses": each(slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses, p.Status.EphemeralContainerStatuses),
			func(s corev1.ContainerStatus) Fields {
				return Fields{
					"name": s.Name, "containerID": s.ContainerID, "ready": s.Ready, "restartCount": s.RestartCount,
					"state": containerState(s.State), "lastState": containerState(s.LastTerminationState),
				}
			}),
	}
}

func podSpec(s corev1.PodSpec) Fields {
	container := func(c corev1.Container) Fields {
		return Fields{"name": c.Name, "image": c.Image, "resources": c.Resources, "volumeMounts": c.VolumeMounts, "securityContext": c.SecurityContext}
	}
	return Fields{
		"nodeName": s.NodeName, "nodeSelector": s.NodeSelector, "tolerations": s.Tolerations, "serviceAccountName": s.ServiceAccountName,
		"hostPID": s.HostPID, "hostUsers": s.HostUsers, "securityContext": s.SecurityContext, "runtimeClassName": s.RuntimeClassName,
		"priorityClassName": s.PriorityClassName, "imagePullSecrets": s.ImagePullSecrets,
		"restartPolicy": s.RestartPolicy, "initContainers": each(s.InitContainers, container), "containers": each(s.Containers, container),
		"ephemeralContainers": each(s.EphemeralContainers, func(e corev1.EphemeralContainer) Fields {
			return container(corev1.Container(e.EphemeralContainerCommon))
		}),
		"volumes": each(s.Volumes, func(v corev1.Volume) Fields {
			source := corev1.VolumeSource{EmptyDir: v.EmptyDir, HostPath: v.HostPath, PersistentVolumeClaim: v.PersistentVolumeClaim, Secret: v.Secret}
			if v.Image != nil {
				source.Image = &corev1.ImageVolumeSource{Reference: Message(v.Image.Reference), PullPolicy: v.Image.PullPolicy}
			}
			if v.CSI != nil {
				source.CSI = &corev1.CSIVolumeSource{Driver: v.CSI.Driver} // the attributes are free text
			}
			return Fields{"name": v.Name, "source": source}
		}),
	}
}

func containerState(s corev1.ContainerState) Fields {
	switch {
	case s.Waiting != nil:
		return Fields{"waiting": s.Waiting.Reason}
	case s.Running != nil:
		return Fields{"runningSince": s.Running.StartedAt}
	case s.Terminated != nil:
		return Fields{"terminated": s.Terminated.Reason, "exitCode": s.Terminated.ExitCode, "finishedAt": s.Terminated.FinishedAt}
	}
	return nil
}

// Events returns the fields of events. Only our own Events keep their message: kubelet's
// quote command lines and the output of probes and hooks.
func Events(events []corev1.Event) []Fields {
	return each(events, func(e corev1.Event) Fields {
		from := cmp.Or(e.ReportingController, e.Source.Component)
		out := Fields{"type": e.Type, "reason": e.Reason, "from": from, "count": e.Count, "first": e.FirstTimestamp, "last": e.LastTimestamp, "time": e.EventTime}
		if from == agentComponent || from == controllerComponent {
			out["message"] = Reason("", e.Message)
		} else {
			out["causes"] = causes(e.Message)
		}
		return out
	})
}

// MountBindings returns the fields of objects, with the status of the named Pod only.
func MountBindings(objects []v1alpha1.MountBinding, pod string) []Fields {
	return each(objects, func(o v1alpha1.MountBinding) Fields {
		rows := slices.DeleteFunc(slices.Clone(o.Status.Pods), func(r v1alpha1.PodStatus) bool { return r.Name != pod })
		return Fields{
			"metadata": metadata(o.ObjectMeta), "pods": o.Spec.Pods,
			// These sources have not passed grant.Clean, so Mount does not apply.
			"mounts": each(o.Spec.Mounts, func(spec v1alpha1.Mount) Fields {
				m := spec.Grant()
				return Fields{
					"kind": m.Kind, "source": Message(m.Source), "target": m.Target, "mode": m.Mode, "secret": m.Secret, "owner": m.Owner,
					"size": m.Size, "snapshot": spec.Snapshot, "workspace": spec.Workspace,
				}
			}),
			"attachments": each(o.Spec.Attachments, func(a v1alpha1.Attachment) Fields {
				return Fields{"kind": a.Kind, "delivery": a.Delivery, "source": Message(a.Source), "target": a.Target, "mode": a.Mode}
			}),
			"conditions": each(o.Status.Conditions, condition),
			"status": each(rows, func(r v1alpha1.PodStatus) Fields {
				if !r.Ready && needsHolders(o.Spec) { // the message may quote kubelet
					return Fields{"ready": r.Ready, "reason": r.Reason, "targets": r.Targets, "message": Omitted, "causes": causes(r.Message)}
				}
				return Fields{"ready": r.Ready, "reason": r.Reason, "targets": r.Targets, "message": Message(r.Message)}
			}),
		}
	})
}

func condition(c metav1.Condition) Fields {
	return Fields{"type": c.Type, "status": c.Status, "reason": c.Reason, "observedGeneration": c.ObservedGeneration}
}

// Workspaces returns the fields of objects. It omits messages and omissions, which name the users' files.
func Workspaces(objects []v1alpha1.Workspace) []Fields {
	return each(objects, func(w v1alpha1.Workspace) Fields {
		s := w.Status
		return Fields{
			"metadata": metadata(w.ObjectMeta), "conditions": each(s.Conditions, condition), "size": s.Size, "used": s.Used, "savedAt": s.SavedAt,
			"podName": s.PodName, "nodeName": s.NodeName, "writer": s.Writer, "takeover": s.Takeover, "recovered": s.Recovered,
		}
	})
}

func needsHolders(spec v1alpha1.MountBindingSpec) bool {
	needs := func(kind grant.Kind) bool { return kind == grant.KindVolume || kind == grant.KindImage }
	return slices.ContainsFunc(spec.Mounts, func(m v1alpha1.Mount) bool { return m.Snapshot != nil || m.Workspace != nil || needs(m.Grant().Kind) }) ||
		slices.ContainsFunc(spec.Attachments, func(a v1alpha1.Attachment) bool { return needs(grant.Kind(a.Kind)) })
}

// HolderProblems returns the code of each problem, and the causes in its message, which quotes other programs.
func HolderProblems(problems holder.Problems) Fields {
	out := Fields{}
	for source, p := range problems {
		out[Message(source)] = Fields{"code": Message(string(p.Code)), "causes": causes(p.Message)}
	}
	return out
}

// Node returns the fields of n.
func Node(n *corev1.Node) Fields {
	return Fields{
		"name": n.Name, "unschedulable": n.Spec.Unschedulable, "taints": n.Spec.Taints, "nodeInfo": n.Status.NodeInfo,
		"conditions": each(n.Status.Conditions, func(c corev1.NodeCondition) Fields {
			return Fields{"type": c.Type, "status": c.Status, "reason": c.Reason, "since": c.LastTransitionTime}
		}),
	}
}

// DaemonSets returns the fields of sets.
func DaemonSets(sets []appsv1.DaemonSet) []Fields {
	return each(sets, func(d appsv1.DaemonSet) Fields {
		return Fields{
			"metadata": metadata(d.ObjectMeta), "updateStrategy": d.Spec.UpdateStrategy, "spec": podSpec(d.Spec.Template.Spec),
			"desired": d.Status.DesiredNumberScheduled, "updated": d.Status.UpdatedNumberScheduled, "ready": d.Status.NumberReady,
		}
	})
}

// AgentView returns the fields of an agent's view of its node. Of the node's Pods it includes
// only the one with the given UID.
func AgentView(v *nodeview.Node, uid string) Fields {
	pods := slices.DeleteFunc(slices.Clone(v.Pods), func(p nodeview.Pod) bool { return p.UID != uid })
	out := Fields{
		"node": v.Node, "namespaces": v.Namespaces, "version": v.Version, "ready": v.Ready, "reason": Message(v.Reason),
		"mount_path": v.MountPath, "volume_name": v.VolumeName, "root": v.Root, "kubelet_dir": v.KubeletDir, "serves": v.Serves,
		"credentials": v.Credentials, "facts": v.Facts, "lost_threads": v.LostThreads, "leaked": v.Leaked, "other_pods": len(v.Pods) - len(pods),
		"pods": each(pods, func(p nodeview.Pod) Fields {
			return Fields{
				"uid": p.UID, "published": p.Published, "phase": p.Phase, "leaked": p.Leaked,
				"held": each(p.Held, func(h nodeview.Held) Fields { return Fields{"target": h.Target, "reason": Message(h.Reason)} }),
				"mounts": each(p.Mounts, func(m nodeview.Mount) Fields {
					source, revision := Mount(m.Kind, m.Source, m.Revision)
					return Fields{
						"target": m.Target, "kind": m.Kind, "source": source, "revision": revision, "mode": m.Mode,
						"size": m.Size, "snapshot": m.Snapshot, "state": m.State, "flags": m.Flags, "progress": m.Progress,
						"holder": m.Holder, "digest": m.Digest,
					}
				}),
			}
		}),
	}
	if c := v.CopyOnWrite; c != nil {
		out["copy_on_write"] = Fields{"problem": Message(c.Problem), "budget": c.Budget, "used": c.Used}
	}
	if s := v.Supervisor; s != nil {
		out["supervisor"] = Fields{"reachable": s.Reachable, "reason": Message(s.Reason), "version": s.Version, "children": s.Children}
	}
	return out
}
