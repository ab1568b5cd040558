package client

import corev1 "k8s.io/api/core/v1"

// linkBinary names the binary that symlinks mounts into the home directory, and also the volume and
// the init container that copy it into the Pod.
const (
	linkBinary = "node-mounts-link"
	linkPath   = "/opt/node-mounts"
)

// addLinker starts linkBinary in a postStart hook of the runtime container, because only a process
// in that container can write to its home directory.
func (r Runtime) addLinker(spec *corev1.PodSpec) {
	volume := corev1.VolumeMount{Name: linkBinary, MountPath: linkPath}
	spec.Volumes = append(spec.Volumes, corev1.Volume{Name: linkBinary, VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}})
	spec.InitContainers = append(spec.InitContainers, corev1.Container{
		Name: linkBinary, Image: r.LinkImage, Command: []string{"cp", "/usr/local/bin/" + linkBinary, linkPath},
		SecurityContext: unprivileged(r.User, r.Group), VolumeMounts: []corev1.VolumeMount{volume},
	})

	command := []string{linkPath + "/" + linkBinary, "--background", "--folders=" + r.MountPath}
	if r.Home != "" {
		command = append(command, "--home="+r.Home)
	}
	runtime := &spec.Containers[0]
	runtime.Lifecycle = &corev1.Lifecycle{PostStart: &corev1.LifecycleHandler{Exec: &corev1.ExecAction{Command: command}}}
	volume.ReadOnly = true
	runtime.VolumeMounts = append(runtime.VolumeMounts, volume)
}
