package agentcmd

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/plan"
)

func newRecover() *cobra.Command {
	var force, verbose bool
	s := settings{Config: agentconfig.Default()} // the node has no configuration file
	cmd := &cobra.Command{
		Use:   "recover POD",
		Short: "Unmount the mounts of a Pod that is stuck in Terminating while no agent runs",
		Long: `recover frees a Pod that is stuck in Terminating because the agent on its node is not
running. It unmounts the Pod's mounts one by one, so that kubelet can remove the volume.
It deletes no user files and is safe to run again.

POD is the Pod's UID, name, or NAMESPACE/NAME. Once a Pod is recovered, only its UID
identifies it; the command prints the UID.

Run it as root on the Pod's node, in the host's mount namespace. It refuses to run
while an agent or any process of the Pod is running.`,
		Example: `  node-mounts-agent recover datalayer-runtimes/sandbox
  nsenter --target 1 --mount -- /usr/local/bin/node-mounts-agent recover sandbox`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cmdline.FlagError(cmd, fmt.Errorf("%s takes exactly one POD", cmd.CommandPath()))
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			log := slog.New(slog.DiscardHandler)
			if verbose {
				log = slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), nil))
			}
			o, err := s.openOffline(cmd.Context(), cmd, log)
			if err != nil {
				return err
			}
			defer o.Close()
			return recoverPod(cmd, o, args[0], force)
		},
	}
	cmd.Flags().StringVar(&s.Agent.Root, "root", s.Agent.Root, "the Helm value agent.root")
	cmd.Flags().StringVar(&s.Agent.KubeletDir, "kubelet-dir", s.Agent.KubeletDir, "the Helm value agent.kubeletDir")
	cmd.Flags().StringVar(&s.Pods.VolumeName, "volume-name", s.Pods.VolumeName, "the Helm value pods.volumeName")
	cmd.Flags().BoolVar(&force, "force", false, "unmount even while processes of the Pod are running; files they have open stay accessible")
	cmd.Flags().BoolVar(&verbose, "verbose", false, "log each step to standard error")
	return cmd
}

func recoverPod(cmd *cobra.Command, o *agent.Offline, arg string, force bool) error {
	ref, err := findPod(o.Pods(), arg)
	if err != nil {
		return err
	}
	rec, err := o.Recover(cmd.Context(), ref.UID, force)
	switch {
	case errors.Is(err, agent.ErrUnknownPod):
		err = nil // already recovered; see findPod
	case errors.Is(err, agent.ErrInUse):
		return withHint(fmt.Errorf("%s: %w", podLabel(ref), err), "stop them through the container runtime (`crictl ps`, `crictl stop`), or unmount anyway with --force")
	case errors.Is(err, agent.ErrProcessesUnknown):
		return withHint(fmt.Errorf("%s: %w", podLabel(ref), err), "run it in the host's PID namespace (hostPID: true in a container), or add --force if you are sure that the Pod has stopped")
	}
	if err := printRecovery(cmd.OutOrStdout(), rec); err != nil {
		return err
	}
	if err := recoveryError(rec, err); err != nil {
		return err
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Pod %s has no mounts left on this node. kubelet removes the volume on its next retry.\n", podLabel(rec.Pod))
	return err
}

// recoveryError returns an error if the recovery failed or left mounts behind.
func recoveryError(rec agent.Recovery, err error) error {
	leftMounts := err == nil && len(rec.Remaining) > 0
	switch {
	case errors.Is(err, mnt.ErrBusy), leftMounts:
		return withHint(errors.Join(fmt.Errorf("%s: something is still mounted", podLabel(rec.Pod)), err),
			"stop the process that keeps it busy, then retry; `kubectl get pods -A -o wide` shows what else runs on the node")
	case err != nil:
		return fmt.Errorf("%s: %w", podLabel(rec.Pod), err)
	case len(rec.Held) > 0:
		return withHint(fmt.Errorf("%s: %d of its mounts may still be held by a process", podLabel(rec.Pod), len(rec.Held)),
			"kubelet can remove the volume; stop the process and retry to confirm that the mount is released")
	}
	return nil
}

var podUIDPattern = regexp.MustCompile(`\A[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}\z`)

// findPod resolves arg, a UID, a name or NAMESPACE/NAME, among the Pods with state on this
// node. An unknown UID is accepted: that Pod has nothing left to recover. An unknown name is
// an error, because it may be a typo.
func findPod(pods []plan.Ref, arg string) (plan.Ref, error) {
	var found []plan.Ref
	for _, r := range pods {
		matchesName := r.Name == arg || r.Namespace+"/"+r.Name == arg
		isNamed := r.Name != "" && matchesName // a Pod without a record has no name
		if isNamed || r.UID == arg {
			found = append(found, r)
		}
	}
	const byUID = "a recovered Pod can only be named by its UID"
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1:
		return plan.Ref{}, withHint(fmt.Errorf("%q is the name of %d Pods", arg, len(found)), "pass the UID of one: %s", podLabels(found))
	case podUIDPattern.MatchString(arg):
		return plan.Ref{UID: arg}, nil
	case len(pods) == 0:
		return plan.Ref{}, withHint(fmt.Errorf("%.80q: %w", arg, agent.ErrUnknownPod), "no Pod has mounts on this node; %s", byUID)
	}
	return plan.Ref{}, withHint(fmt.Errorf("%.80q: %w", arg, agent.ErrUnknownPod), "Pods on this node: %s; %s", podLabels(pods), byUID)
}

func podLabels(pods []plan.Ref) string {
	var names []string
	for _, r := range pods {
		names = append(names, podLabel(r))
	}
	return strings.Join(names, ", ")
}

// podLabel returns "NAMESPACE/NAME (UID)", or just the UID if the name is unknown.
func podLabel(r plan.Ref) string {
	if r.Name == "" {
		return r.UID
	}
	return fmt.Sprintf("%s/%s (%s)", r.Namespace, r.Name, r.UID)
}

// printRecovery prints what has become of each mount, if there were any.
func printRecovery(out io.Writer, rec agent.Recovery) error {
	var rows [][]string
	for _, m := range rec.Unmounted {
		rows = append(rows, []string{m.Target, "unmounted", m.Source})
	}
	for _, h := range rec.Held {
		rows = append(rows, []string{h.Target, "held", h.Reason})
	}
	for _, mountPoint := range rec.Remaining {
		rows = append(rows, []string{mountPoint, "still mounted", ""})
	}
	if len(rows) == 0 {
		return nil
	}
	return cmdline.WriteTable(out, []string{"MOUNT", "RESULT", "DETAIL"}, rows)
}
