package cli

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agentcmd"
	"github.com/datalayer/node-mounts/internal/plan"
)

func newRecover() *cobra.Command {
	var force, verbose bool
	cmd := &cobra.Command{
		Use:   "recover POD",
		Short: "On the Pod's node: take down what a dead agent has left of a Pod that hangs in Terminating",
		Long: `recover frees a Pod that hangs in Terminating because the agent of its node does not
run. It takes the Pod's mounts down one by one. Then kubelet can remove the volume.
It deletes no file of yours, and you may run it again.

POD is the uid, the name, or NAMESPACE/NAME of the Pod. When nothing of the Pod is
left, only the uid is known: the command prints it.

Run it as root on the Pod's node, in the node's mount namespace. It refuses while an
agent or the Pod's processes run.`,
		Example: `  node-mounts recover datalayer-runtimes/sandbox
  nsenter --target 1 --mount -- /usr/local/bin/node-mounts recover sandbox`,
		Args: argsBetween(1, 1, "a POD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			log := slog.New(slog.DiscardHandler)
			if verbose {
				log = slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), nil))
			}
			o, err := agentcmd.OpenOffline(cmd.Context(), cmd, log)
			if err != nil {
				return err
			}
			defer o.Close()
			return recoverPod(cmd, o, args[0], force)
		},
	}
	agentcmd.AddOfflineFlags(cmd)
	completeFilename(cmd, "root", "kubelet-dir")
	cmd.Flags().BoolVar(&force, "force", false, "also when processes of the Pod run: they lose their folders, or hold what they have open")
	cmd.Flags().BoolVar(&verbose, "verbose", false, "tell each step on standard error")
	return cmd
}

func recoverPod(cmd *cobra.Command, o *agent.Offline, arg string, force bool) error {
	ref, err := chosen(o.Pods(), arg)
	if err != nil {
		return err
	}
	rec, err := o.Recover(cmd.Context(), ref.UID, force)
	switch {
	case errors.Is(err, agent.ErrUnknownPod):
		err = nil // a uid: see chosen
	case errors.Is(err, agent.ErrInUse):
		return cmdline.WithHint(fmt.Errorf("%s: %w", called(ref), err), "end them through the container runtime (`crictl ps`, `crictl stop`), or take the folders from under them with --force")
	case errors.Is(err, agent.ErrProcessesUnknown):
		return cmdline.WithHint(fmt.Errorf("%s: %w", called(ref), err), "run it where the node's processes can be seen (hostPID: true in a container), or add --force when you know that the Pod has ended")
	}
	if werr := writeRecovery(cmd.OutOrStdout(), rec, err); werr != nil {
		return werr
	}
	return unfinished(rec, err)
}

// unfinished is the error of a recovery that has left something.
func unfinished(rec agent.Recovery, err error) error {
	const repeat = "end what keeps it busy, then repeat this; `kubectl get pods -A -o wide` shows what else runs on the node"
	switch {
	case errors.Is(err, mnt.ErrBusy), err == nil && len(rec.Remaining) > 0:
		return cmdline.WithHint(errors.Join(fmt.Errorf("%s: something is still mounted", called(rec.Pod)), err), repeat)
	case err != nil:
		return fmt.Errorf("%s: %w", called(rec.Pod), err)
	case len(rec.Held) > 0:
		return cmdline.WithHint(
			fmt.Errorf("%s: %d of its mounts may still be held by a process", called(rec.Pod), len(rec.Held)),
			"kubelet can remove the volume; end the process and repeat this to be certain that nobody has the folder",
		)
	}
	return nil
}

// uuid is the form of a Pod's uid. One that is unknown here has nothing on this
// node, which is what recovering it is for; an unknown name may be mistyped.
var uuid = regexp.MustCompile(`\A[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}\z`)

// chosen finds the Pod that is meant among those that are known.
func chosen(pods []plan.Ref, arg string) (plan.Ref, error) {
	var found []plan.Ref
	for _, r := range pods {
		if r.UID == arg || r.Name == arg && arg != "" || r.Namespace+"/"+r.Name == arg && r.Name != "" {
			found = append(found, r)
		}
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1:
		return plan.Ref{}, cmdline.WithHint(fmt.Errorf("%q is the name of %d Pods", arg, len(found)), "give the uid of one: "+listed(found))
	case uuid.MatchString(arg):
		return plan.Ref{UID: arg}, nil
	case len(pods) == 0:
		return plan.Ref{}, cmdline.WithHint(fmt.Errorf("%.80q: %w", arg, agent.ErrUnknownPod), "nothing of any Pod is left on this node; a Pod that was recovered is known by its uid alone")
	}
	return plan.Ref{}, cmdline.WithHint(fmt.Errorf("%.80q: %w", arg, agent.ErrUnknownPod), "known here: "+listed(pods)+"; a Pod that was recovered is known by its uid alone")
}

func listed(pods []plan.Ref) string {
	var names []string
	for _, r := range pods {
		names = append(names, called(r))
	}
	return strings.Join(names, ", ")
}

// called names a Pod by all that is known of it.
func called(r plan.Ref) string {
	if r.Name == "" {
		return r.UID
	}
	return fmt.Sprintf("%s/%s (%s)", r.Namespace, r.Name, r.UID)
}

func writeRecovery(out io.Writer, rec agent.Recovery, err error) error {
	var rows [][]string
	for _, m := range rec.Unmounted {
		rows = append(rows, []string{m.Target, "taken down", m.Source})
	}
	for _, h := range rec.Held {
		rows = append(rows, []string{h.Target, "held", h.Reason})
	}
	for _, place := range rec.Remaining {
		rows = append(rows, []string{place, "still mounted", ""})
	}
	if len(rows) > 0 {
		if err := writeTable(out, []string{"MOUNT", "RESULT", "WHAT"}, rows); err != nil {
			return err
		}
	}
	if err == nil && len(rec.Held)+len(rec.Remaining) == 0 {
		fmt.Fprintf(out, "Nothing of %s is mounted on this node. kubelet removes the volume at its next attempt.\n", called(rec.Pod))
	}
	return nil
}
