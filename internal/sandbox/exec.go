package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/usertext"
)

func newExec(o *options) *cobra.Command {
	var timeout time.Duration
	var envFrom []string
	var chdir, runAs string
	cmd := &cobra.Command{
		Use:   "exec [flags] [TARGET...] -- COMMAND [ARG...]",
		Short: "Wait for the targets, then run a command",
		Long: `Wait like wait, then replace this process with a command. Use it as a container's command
in a warm pool, whose Pods must be ready before their mounts are granted.

If $HOME is in one of the targets, the command starts there. Set the container's
workingDir to /, because a runtime cannot start in a directory that is not mounted yet.

In the root image, it also waits for the target rootfs. The command then gets the ENV,
the WORKDIR and the USER of that mount's image.`,
		Example: `  node-mounts-sandbox exec --volume=/home --env-from=keys jovyan -- jupyter lab`,
		RunE: func(cmd *cobra.Command, args []string) error {
			dash := cmd.ArgsLenAtDash()
			if dash < 0 || dash == len(args) {
				return cmdline.FlagError(cmd, errors.New("a command is required after --"))
			}
			w := waiter{volume: o.volume, targets: slices.Concat(args[:dash], envFrom), timeout: timeout, log: cmd.ErrOrStderr()}
			if isRootContainer() {
				w.targets = append(w.targets, rootfs.Target)
			}
			if err := w.wait(cmd.Context()); err != nil {
				return err
			}
			defaultDir, as, err := prepareStart(w, runAs)
			if err != nil {
				return err
			}
			for _, target := range envFrom {
				if err := loadEnv(filepath.Join(o.volume, target)); err != nil {
					return fmt.Errorf("--env-from %s: %w", target, err)
				}
			}
			return execIn(cmp.Or(chdir, defaultDir), as, args[dash:])
		},
	}
	f := cmd.Flags()
	f.DurationVar(&timeout, "timeout", 0, "fail after this long; 0 waits forever")
	f.StringArrayVar(&envFrom, "env-from", nil, "also wait for this `target` of the kind secret, and set its keys as environment variables; repeatable")
	f.StringVar(&chdir, "chdir", "", "the command's working `directory`")
	f.StringVar(&runAs, "run-as", "", runAsUsage)
	return cmd
}

const runAsUsage = "run as this `user` or user:group, by name or number; the container must run as root"

// prepareStart follows the wait. It returns the command's user, and its default directory, or "" for that of the container.
func prepareStart(w waiter, runAs string) (dir string, as account, err error) {
	if isRootContainer() {
		r, err := openRoot()
		if err != nil {
			return "", as, err
		}
		dir = r.startDir(w.log)
		if as, err = r.prepareCommand(cmp.Or(runAs, r.user()), nil); err != nil {
			return "", as, err
		}
	} else if as, err = findAccount(runAs); err != nil {
		return "", as, err
	}
	if home := os.Getenv("HOME"); isInTargets(home, w.volume, w.targets) {
		return home, as, nil
	}
	return dir, as, nil
}

// isInTargets reports whether dir is in one of the targets of a volume.
func isInTargets(dir, volume string, targets []string) bool {
	return slices.ContainsFunc(targets, func(target string) bool {
		return strings.HasPrefix(dir+"/", filepath.Join(volume, target)+"/")
	})
}

// loadEnv sets an environment variable for each key of the Secret that is mounted at dir.
func loadEnv(dir string) error {
	keys, err := readSecret(dir)
	if err != nil {
		return err
	}
	for key, value := range keys {
		if strings.Contains(value, "\x00") {
			return cmdline.WithHint(fmt.Errorf("the value of %s is binary", key), "put keys that are meant as files into another Secret")
		}
	}
	return setEnv(keys)
}

var errNoSecret = errors.New("no Secret is mounted there")

// readSecret reads one version of a mounted Secret. The agent updates it by pointing the symlink ..data
// to a new directory, and then deletes the old one.
func readSecret(dir string) (map[string]string, error) {
	link := filepath.Join(dir, "..data")
	for {
		version, err := os.Readlink(link)
		if errors.Is(err, os.ErrNotExist) {
			return nil, cmdline.WithHint(errNoSecret, "grant the target with the kind secret")
		}
		if err != nil {
			return nil, err
		}
		keys, err := readFiles(filepath.Join(dir, version))
		if current, _ := os.Readlink(link); current == version {
			return keys, err
		}
	}
}

// variableValue removes what an editor adds to a file with one line, such as a final newline, with which no HTTP client
// sends an API key. Any other content stays as it is.
func variableValue(content []byte) string {
	line, rest, _ := strings.Cut(string(usertext.Decode(content)), "\n")
	if rest != "" {
		return string(content)
	}
	return line
}

// readFiles returns a directory's files by name, as the values of variables.
func readFiles(dir string) (map[string]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	files := map[string]string{}
	for _, entry := range entries {
		content, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err != nil {
			return nil, err
		}
		files[entry.Name()] = variableValue(content)
	}
	return files, nil
}

// enter changes the user of this process, and its working directory unless dir is "".
func enter(dir string, as account) error {
	if dir != "" {
		absolute, err := filepath.Abs(dir)
		if err != nil {
			return err
		}
		if err := os.Chdir(dir); err != nil {
			return err
		}
		// With this, `pwd` shows this path, and not where a symlink in it leads.
		if err := os.Setenv("PWD", absolute); err != nil {
			return err
		}
	}
	return as.become()
}

// execIn replaces this process with argv, in dir unless that is "".
func execIn(dir string, as account, argv []string) error {
	if err := enter(dir, as); err != nil {
		return err
	}
	program, err := exec.LookPath(argv[0])
	if err != nil {
		return err
	}
	err = syscall.Exec(program, argv, os.Environ())
	if errors.Is(err, syscall.E2BIG) {
		err = cmdline.WithHint(err, "an environment variable holds at most 128 KiB: put larger keys into another Secret")
	}
	return fmt.Errorf("exec %s: %w", program, err)
}
