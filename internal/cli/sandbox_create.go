package cli

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/sizeflag"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// maxAPIDuration is the longest duration that a field of the API holds.
const maxAPIDuration = math.MaxInt32 * time.Second

// sandboxCreateOptions holds the flags of the command sandbox create.
type sandboxCreateOptions struct {
	operationFlags
	client.SandboxOptions
	workspaces, secrets, mounts []string
	size, homeSize              sizeflag.Flag
	noHome                      bool
}

func newSandboxCreate() *cobra.Command {
	o := sandboxCreateOptions{size: sizeflag.Flag{Least: "16Mi", Most: "4Ti"}, homeSize: sizeflag.Flag{Least: "16Mi", Most: "4Ti"}}
	cmd := &cobra.Command{
		Use:   "create POOL",
		Short: "Start a sandbox with mounts, or continue a workspace's sandbox",
		Long: `create takes a Pod from a warm pool, and waits until it has all mounts. All calls whose workdir is
the same workspace get the same sandbox, and wake it if it sleeps. A running sandbox can get
further mounts. To omit or change one, pass --replace, which ends the sandbox's processes.

A workspace must exist, unless you pass --size. --mount takes any entry of a MountBinding's
spec.mounts as YAML, such as a workspace that starts from a repository.`,
		Example: `  node-mounts sandbox create assistants --user ada --workspace app=chat-7 --size 1Gi --idle-timeout 5m
  node-mounts sandbox create assistants --user ada --secret keys=ada-keys \
    --mount '{target: app, workspace: {name: app, template: {git: {url: https://github.com/acme/app, commit: main}}}}'`,
		Args: cmdline.ArgsBetween(1, 1, "a POOL"),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.Pool = args[0]
			if cmd.Flags().Changed("no-home") || o.homeSize.Size != nil {
				o.Home = &v1alpha1.SandboxHome{Disabled: o.noHome, Size: o.homeSize.Size}
			}
			if err := o.parseMounts(); err != nil {
				return cmdline.Usage(err, "")
			}
			return o.operate(cmd.Context(), cmd, noPod, o.run)
		},
	}
	f := cmd.Flags()
	f.StringArrayVar(&o.workspaces, "workspace", nil, "mount a workspace, as `TARGET=NAME`; repeatable")
	f.Var(&o.size, "size", "create each --workspace with this size, such as 1.5Gi, or grow it")
	f.StringArrayVar(&o.secrets, "secret", nil, "mount a Secret, whose keys commands get as variables, as `TARGET=NAME`; repeatable")
	f.StringArrayVar(&o.mounts, "mount", nil, "add a mount in `YAML`; repeatable")
	f.StringVar(&o.Workdir, "workdir", "", "`target` in which commands start (default: the last workspace)")
	f.StringToStringVar(&o.Labels, "labels", nil, "labels of the sandbox and its forks, such as run=7")
	f.DurationVar(&o.IdleTimeout, "idle-timeout", 0, "let the sandbox sleep once it has been unused for so long (default: it ends after --lifetime)")
	checkDuration(cmd, "idle-timeout", time.Second, maxAPIDuration)
	f.DurationVar(&o.Lifetime, "lifetime", client.DefaultLifetime, "end a sandbox without an idle timeout after so long")
	checkDuration(cmd, "lifetime", time.Second, maxAPIDuration)
	f.Var(&o.homeSize, "home-size", "size of the workspace that keeps $HOME, with --idle-timeout (default: 1Gi)")
	f.BoolVar(&o.noHome, "no-home", false, "let sleep delete $HOME; --no-home=false keeps it again")
	f.BoolVar(&o.Replace, "replace", false, "end the Pod of a running sandbox that has other mounts")
	o.addSandboxFlags(cmd)
	return cmd
}

// parseMounts sets o.Mounts, which have the names that the user has typed.
func (o *sandboxCreateOptions) parseMounts() error {
	for _, text := range o.secrets {
		target, name, isPair := strings.Cut(text, "=")
		if !isPair {
			return fmt.Errorf("--secret %q is not TARGET=NAME", text)
		}
		o.Mounts = append(o.Mounts, v1alpha1.Mount{Target: target, Secret: &v1alpha1.SecretSource{Name: name}})
	}
	for _, text := range o.mounts {
		var m v1alpha1.Mount
		if err := yaml.UnmarshalStrict([]byte(text), &m); err != nil {
			return fmt.Errorf("--mount %q: %w", text, err)
		}
		o.Mounts = append(o.Mounts, m)
	}
	for _, text := range o.workspaces {
		target, name, _ := strings.Cut(text, "=")
		if err := checkPlainName(name); err != nil {
			return fmt.Errorf("--workspace %q is not TARGET=NAME: %w", text, err)
		}
		o.Mounts = append(o.Mounts, v1alpha1.Mount{Target: target, Workspace: &v1alpha1.WorkspaceSource{Name: name, Template: templateWith(o.size.Size)}})
	}
	return nil
}

func templateWith(size *resource.Quantity) *v1alpha1.WorkspaceTemplate {
	if size == nil {
		return nil
	}
	return &v1alpha1.WorkspaceTemplate{Size: size}
}

func (o *sandboxCreateOptions) run(ctx context.Context, op *operation) error {
	who, err := op.identify(ctx, o.policy)
	if err != nil {
		return err
	}
	policies, err := who.candidates("")
	if err != nil {
		return err
	}
	if len(policies) > 1 {
		return cmdline.Usage(fmt.Errorf("you may use %d MountPolicies here", len(policies)), "pass --policy with one that `node-mounts can-i` lists")
	}
	o.Namespace, o.Access = op.namespace, policies[0].access
	for _, m := range o.Mounts {
		for _, name := range namesInStore(m) {
			*name = op.objectName(*name)
		}
	}
	op.progress.Show("waiting for a Pod from the pool " + o.Pool)
	sandbox, err := op.sandboxes().Create(ctx, o.SandboxOptions)
	if err != nil {
		return err
	}
	return op.printSandbox(sandbox)
}

// namesInStore returns the fields of a mount that name a workspace or a snapshot.
func namesInStore(m v1alpha1.Mount) (names []*string) {
	if m.Snapshot != nil {
		names = append(names, &m.Snapshot.Name)
	}
	if m.Workspace == nil {
		return names
	}
	names = append(names, &m.Workspace.Name)
	if t := m.Workspace.Template; t != nil && t.Snapshot != nil {
		names = append(names, &t.Snapshot.Name)
	} else if t != nil && t.Fork != nil {
		names = append(names, &t.Fork.Workspace)
	}
	return names
}
