package client

import (
	"errors"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
)

// DefaultNodeMountsImage is the image that node-mounts-sandbox is taken from.
const DefaultNodeMountsImage = "ghcr.io/datalayer/node-mounts:0.1.0"

const (
	waitContainer = "wait-for-mounts"
	// sandboxBinary also names the volume that carries it into the runtime container, at sandboxDir.
	sandboxBinary = "node-mounts-sandbox"
	sandboxDir    = "/opt/node-mounts"
)

// homeTarget returns the target whose mount is the home directory, or "".
func (r Runtime) homeTarget() string {
	target, _ := strings.CutPrefix(r.Home, r.MountPath+"/")
	if target == r.Home {
		return ""
	}
	return target
}

// waitsInContainer reports whether the runtime container starts through `node-mounts-sandbox exec`.
func (r Runtime) waitsInContainer() bool {
	return len(r.StartAfter) > 0 || len(r.EnvFromTargets) > 0 || r.homeTarget() != ""
}

// validateStart checks the fields for node-mounts-sandbox. r must have its defaults.
func (r Runtime) validateStart() error {
	isValidHome := path.IsAbs(r.Home) && path.Clean(r.Home) == r.Home && r.Home != r.MountPath
	needsInitContainer := r.Reserve != "" || r.Links || r.waitsInContainer()
	switch {
	case r.Home != "" && !isValidHome:
		return errors.New("the home directory must be a clean absolute path other than the mount path")
	case r.SkipWait && needsInitContainer:
		return errors.New("SkipWait omits the init container that Reserve, Links, StartAfter, EnvFromTargets and a mounted Home need")
	case r.waitsInContainer() && len(r.Command) == 0:
		return errors.New("StartAfter, EnvFromTargets and a mounted Home replace the image's entrypoint: set Command")
	case r.Links && r.homeTarget() != "":
		return errors.New("the field Links needs a home directory that exists when the container starts, not a mounted one")
	}
	for _, target := range slices.Concat(r.startTargets(), r.EnvFromTargets) {
		if _, err := grant.Clean(grant.Mount{Source: "any", Target: target}); err != nil {
			return err
		}
	}
	return nil
}

// startTargets returns StartAfter with the home directory's target.
func (r Runtime) startTargets() []string {
	if home := r.homeTarget(); home != "" && !slices.Contains(r.StartAfter, home) {
		return append([]string{home}, r.StartAfter...)
	}
	return r.StartAfter
}

// sandboxArgs returns the start of a node-mounts-sandbox command line.
func (r Runtime) sandboxArgs(binary, command string) []string {
	args := []string{binary, command}
	if r.MountPath != grant.DefaultMountPath {
		args = append(args, "--volume="+r.MountPath)
	}
	return args
}

// addSandboxCommands adds the init container that waits for the agent, and exec and link where r asks for
// them.
func (r Runtime) addSandboxCommands(spec *corev1.PodSpec) {
	wait := corev1.Container{
		Name: waitContainer, Image: r.NodeMountsImage, Command: r.sandboxArgs(sandboxBinary, "wait"),
		// The same as the runtime's, so that the Pod's requests, quota and QoS class do not change.
		Resources:       r.Resources,
		SecurityContext: unprivileged(r.User, r.Group), VolumeMounts: []corev1.VolumeMount{r.mount()},
		TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError, // gVisor's overlay hides the termination log
	}
	const copied = sandboxDir + "/" + sandboxBinary
	runtime := &spec.Containers[0]
	if r.Links || r.waitsInContainer() {
		spec.Volumes = append(spec.Volumes, corev1.Volume{Name: sandboxBinary, VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}})
		wait.Command = append(wait.Command, "--copy-to="+sandboxDir)
		wait.VolumeMounts = append(wait.VolumeMounts, corev1.VolumeMount{Name: sandboxBinary, MountPath: sandboxDir})
		runtime.VolumeMounts = append(runtime.VolumeMounts, corev1.VolumeMount{Name: sandboxBinary, MountPath: sandboxDir, ReadOnly: true})
	}
	spec.InitContainers = append(spec.InitContainers, wait)
	if r.waitsInContainer() {
		command := r.sandboxArgs(copied, "exec")
		for _, target := range r.EnvFromTargets {
			command = append(command, "--env-from="+target)
		}
		runtime.Command = slices.Concat(command, r.startTargets(), []string{"--"}, r.Command)
	}
	if r.homeTarget() != "" {
		runtime.WorkingDir = "/" // the image's may be the home directory, which does not exist yet
	}
	if r.Links {
		// Only a process in the runtime container can write to its home directory.
		hook := &corev1.ExecAction{Command: append(r.sandboxArgs(copied, "link"), "--background")}
		runtime.Lifecycle = &corev1.Lifecycle{PostStart: &corev1.LifecycleHandler{Exec: hook}}
	}
}
