package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// defaultWait is the default --timeout. A mount takes milliseconds, but the Pod's containers may
// have to start first.
const defaultWait = time.Minute

// operationFlags holds the flags of a command that changes or waits for the mounts of one Pod.
type operationFlags struct {
	clusterFlags
	format  printer.Format
	wait    bool
	timeout time.Duration
	// forUser and policy are the flags of addUserFlags.
	forUser, policy string
}

func (f *operationFlags) addFlags(cmd *cobra.Command) {
	f.clusterFlags.addFlags(cmd)
	f.format.AddFlag(cmd, printer.Table, printer.Wide, printer.JSON, printer.YAML)
	f.addTimeoutFlag(cmd, defaultWait)
}

func (f *operationFlags) addTimeoutFlag(cmd *cobra.Command, timeout time.Duration) {
	cmd.Flags().DurationVar(&f.timeout, "timeout", timeout, "timeout for the whole command")
	checkDuration(cmd, "timeout", time.Millisecond, forever)
}

// operation is one run of a command that has operationFlags. operate creates it.
type operation struct {
	*session
	*operationFlags
	out, errOut io.Writer
	progress    *progress.Line
	pod         *corev1.Pod // as it was when the command started
	ref         client.PodRef
}

// noPod replaces the Pod's name in commands that act on no Pod. No command line can contain it.
const noPod = "\x00"

// operate reads the Pod and calls do, all within --timeout.
func (f *operationFlags) operate(parent context.Context, cmd *cobra.Command, arg string, do func(context.Context, *operation) error) error {
	s, ref, err := f.connectToPod(arg)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(parent, f.timeout)
	defer cancel()
	o := &operation{session: s, operationFlags: f, out: cmd.OutOrStdout(), errOut: cmd.ErrOrStderr(), pod: &corev1.Pod{}, ref: ref}
	o.progress = progress.From(ctx)
	defer o.progress.Hide()
	if err := o.resolveUser(ctx); err != nil {
		return o.explainTimeout(ctx, err)
	}
	if arg != noPod {
		o.pod, err = s.getPod(ctx, ref)
		if err != nil {
			return o.explainTimeout(ctx, err)
		}
		o.ref.UID = o.pod.UID
		o.progress.Show("waiting for the Pod " + ref.Name)
	}
	return o.explainTimeout(ctx, do(ctx, o))
}

// explainTimeout gives an error that --timeout has caused its exit status and its hint. It returns others as they are.
func (o *operation) explainTimeout(ctx context.Context, err error) error {
	isExplained := cmdline.ExitCode(err) == cmdline.ExitTimeout
	if isExplained || !timedOut(ctx, err) {
		return err
	}
	err = fmt.Errorf("timed out after %s: %w", o.timeout, err)
	_, isPending := errors.AsType[*client.MountError](err)
	hasOwnHint := isPending || apierrors.IsConflict(err) // see hintOf
	if hasOwnHint || o.ref.Name == "" {
		return cmdline.Timeout(err, "")
	}
	return cmdline.Timeout(err, "raise --timeout; "+o.statusCommand()+" shows what has changed")
}

// timedOut reports whether err was caused by ctx's deadline. client-go's rate limiter fails early if its wait would
// last beyond the deadline, which counts too.
func timedOut(ctx context.Context, err error) bool {
	hasExpired := errors.Is(err, context.DeadlineExceeded) && errors.Is(ctx.Err(), context.DeadlineExceeded)
	return hasExpired || notfound.IsThrottled(err)
}

// statusCommand returns the command that shows the Pod, for a hint.
func (o *operation) statusCommand() string { return "`node-mounts status " + o.podArgs(o.ref) + "`" }

// entryAt returns the entry that the Pod's grant had at target when the command started, or the zero value.
func (o *operation) entryAt(target string) grant.Mount { return entryAt(o.pod, o.names, target) }

func entryAt(p *corev1.Pod, names grant.Names, target string) grant.Mount {
	for _, m := range grant.Decode(p.Annotations[names.Mounts]).Mounts {
		if m.Target == target {
			return m
		}
	}
	return grant.Mount{}
}
