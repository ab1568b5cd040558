package sandbox_test

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/sandbox"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	rootProgram = "/.node-mounts/bin/node-mounts-sandbox"
	// machineDir is where a rootContainer has this machine's programs and libraries.
	machineDir = "/machine"
)

// rootContainer is a chroot of the root image, with the volumes of the chart's root pools. The test plays the node
// agent, and turns that same directory into a root with this machine's programs. test/e2e has real containers and pivots.
type rootContainer struct {
	t         *testing.T
	dir       string
	hostUsers bool
}

func newRootContainer(t *testing.T) rootContainer {
	t.Helper()
	c := rootContainer{t: t, dir: emptyVolume(t)}
	startProcess(t, "/", nil, "root", "lay-out", c.dir).exits(0, "")
	self, err := os.Executable()
	must(t, err)
	must(t, os.WriteFile(c.dir+rootProgram, nil, 0o755))
	must(t, unix.Mount(self, c.dir+rootProgram, "", unix.MS_BIND, ""))
	for _, dir := range []string{"/dev", "/proc"} {
		must(t, unix.Mount(dir, c.dir+dir, "", unix.MS_BIND|unix.MS_REC, ""))
	}
	for _, dir := range []string{"/bin", "/lib", "/lib64", "/usr"} {
		point := c.dir + machineDir + dir
		must(t, os.MkdirAll(point, 0o755))
		if err := unix.Mount(dir, point, "", unix.MS_BIND, ""); !errors.Is(err, unix.ENOENT) {
			must(t, errors.Join(err, unix.Mount("", point, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, "")))
		}
	}
	for _, dir := range []string{"/run", rootfs.StateDir, grant.DefaultMountPath} {
		must(t, unix.Mount("test", c.dir+dir, "tmpfs", 0, ""))
	}
	c.report(statusfile.Status{})
	return c
}

func (c rootContainer) makeReadOnly() {
	must(c.t, unix.Mount("", c.dir, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, ""))
}

// report replaces the status file at once, as the node agent does.
func (c rootContainer) report(status statusfile.Status) {
	file := filepath.Join(c.dir, grant.DefaultMountPath, statusfile.Name)
	must(c.t, os.WriteFile(file+".new", status.Encode(), 0o644))
	must(c.t, os.Rename(file+".new", file))
}

// mount provides a root with these files. Each contains its name.
func (c rootContainer) mount(config rootfs.Config, files ...string) {
	c.t.Helper()
	must(c.t, unix.Mount("", c.dir, "", unix.MS_REMOUNT|unix.MS_BIND, ""))
	dir := c.t.TempDir()
	must(c.t, unix.Mount(c.dir, dir, "", unix.MS_BIND, ""))
	defer func() { must(c.t, unix.Unmount(dir, unix.MNT_DETACH)) }()
	for _, name := range []string{"/bin", "/lib", "/lib64", "/usr"} {
		must(c.t, os.Symlink(machineDir+name, dir+name))
	}
	for _, name := range files {
		must(c.t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		must(c.t, os.WriteFile(filepath.Join(dir, name), []byte(name), 0o644))
	}
	must(c.t, os.WriteFile(dir+"/etc/passwd", []byte("root:x:0:0::/home/admin:/bin/sh\nada:x:7:8::/home/ada:/bin/sh\n"), 0o644))
	must(c.t, os.WriteFile(dir+"/etc/group", []byte("staff:x:50:ada\n"), 0o644))
	text, err := json.Marshal(config)
	must(c.t, err)
	must(c.t, os.WriteFile(dir+rootfs.ConfigFile, text, 0o644))
	must(c.t, unix.Mount(dir, c.dir+rootfs.BindDir, "", unix.MS_BIND, ""))
	c.report(statusfile.Status{Mounted: []string{rootfs.Target}})
}

// start runs the program in the container. env is that of the Pod's spec.
func (c rootContainer) start(env []string, args ...string) process {
	c.t.Helper()
	cmd := exec.CommandContext(c.t.Context(), rootProgram, args...)
	cmd.Args[0], cmd.Env, cmd.Dir = program, append(sandbox.RootImageEnv(), env...), "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: c.dir}
	if !c.hostUsers {
		ids := []syscall.SysProcIDMap{{Size: 65536}}
		cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: c.dir, Cloneflags: unix.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids, GidMappingsEnableSetgroups: true}
	}
	output, err := cmd.StdoutPipe()
	must(c.t, err)
	cmd.Stderr = cmd.Stdout
	must(c.t, cmd.Start())
	return process{cmd, c.t, bufio.NewReader(output)}
}

// command is one of sandboxd's.
func (c rootContainer) command(script string, env []string, args ...string) process {
	c.t.Helper()
	env = append(env, "NODE_MOUNTS_VOLUME="+grant.DefaultMountPath, "NODE_MOUNTS_STATE_DIR="+rootfs.StateDir, "NODE_MOUNTS_COMMAND="+script)
	return c.start(env, slices.Concat([]string{"runtime", "run", "--workdir", rootfs.Target}, args)...)
}

func TestTheRootImageIsBuiltWithTheVariablesThatTheLauncherExpects(t *testing.T) {
	dockerfile, err := os.ReadFile("../../Dockerfile")
	must(t, err)
	_, stage, _ := strings.Cut(string(dockerfile), " AS root\n")
	stage, _, _ = strings.Cut(stage, "\nFROM ")
	var env []string
	for line := range strings.SplitSeq(stage, "\n") {
		if variable, isEnv := strings.CutPrefix(line, "ENV "); isEnv {
			env = append(env, variable)
		}
	}
	if !slices.Equal(env, sandbox.RootImageEnv()) {
		t.Errorf("the Dockerfile's stage root has %q, want %q", env, sandbox.RootImageEnv())
	}
}

func TestTheLauncherRefusesAContainerThatCouldGetNoRoot(t *testing.T) {
	startProcess(t, emptyVolume(t), nil, "root", "start").exits(2, "does not run the root image")
	c := newRootContainer(t)
	c.start(nil, "root", "start").exits(2, "readOnlyRootFilesystem: true")
	c.makeReadOnly()
	c.hostUsers = true
	c.start(nil, "root", "start").exits(2, "set hostUsers: false")
	must(t, unix.Unmount(c.dir+"/run", 0))
	c.start(nil, "root", "start").exits(2, "write to /run")
	must(t, unix.Mount(c.dir+"/mnt", c.dir+"/mnt", "", unix.MS_BIND|unix.MS_REC, ""))
	c.start(nil, "root", "start").exits(2, "cannot keep a volume at /mnt")
}

func TestTheLauncherFillsRunAndEndsWithItsCommand(t *testing.T) {
	c := newRootContainer(t)
	c.makeReadOnly()
	c.start(nil, "root", "start", "--", "sh").exits(1, "start a program of the root through")
	launcher := c.start(nil, "root", "start", "--", rootProgram, "wait", "never")
	launcher.logs("waiting: not mounted: never")
	c.mount(rootfs.Config{}, "run/db/marker")
	await.Until(t, "/run is filled", func() bool {
		marker, _ := os.Readlink(c.dir + "/run/db/marker")
		return marker == rootfs.BindDir+"/run/db/marker"
	})
	must(t, launcher.Process.Signal(unix.SIGTERM))
	launcher.exits(1, "interrupted")
	c.command("rm -r /run/db", nil).exits(0, "")
	c.command("test ! -e /run/db && touch -d yesterday "+rootfs.ConfigFile, nil).exits(0, "") // as in the Pod's next root
	c.command("cat /run/db/marker", nil).exits(0, "run/db/marker")

	c.start(nil, "root", "start", "--", "sh", "-c", "kill -9 $$").exits(137, "")
	launcher = c.start(nil, "root", "start", "--", "sh", "-c", `trap "exit 7" TERM; sh -c 'true & echo $! >/run/orphan'; echo ready; while :; do sleep 0.01; done`)
	launcher.logs("ready")
	orphan, err := os.ReadFile(c.dir + "/run/orphan")
	must(t, err)
	await.Until(t, "the orphan is reaped", func() bool { return unix.Access("/proc/"+strings.TrimSpace(string(orphan)), unix.F_OK) != nil })
	must(t, launcher.Process.Signal(unix.SIGTERM))
	launcher.exits(7, "")
}

func TestACommandInARootGetsTheImagesVariablesUnlessItHasItsOwn(t *testing.T) {
	c := newRootContainer(t)
	c.makeReadOnly()
	const show = `echo "$PWD $HOME $PATH $FLAVOR"`
	c.command(show, nil, "--marker=7f").exits(1, "error: 7f: rootfs is not mounted")
	c.report(statusfile.Status{Mounted: []string{rootfs.Target}})
	c.command(show, nil, "--marker=7f").exits(1, "error: 7f: the container is not in its root")
	waiting := c.start(nil, "exec", "--", "sh", "-c", show)
	waiting.logs("waiting: the container is not in its root")

	c.mount(rootfs.Config{Env: []string{"PATH=/opt/bin:/bin", "FLAVOR=a=b", "=", ""}, WorkingDir: "srv/missing"})
	waiting.exits(0, "/srv/missing /home/admin /opt/bin:/bin a=b\n")
	c.command(show, []string{"FLAVOR=pod", "PATH=/bin"}).exits(0, "/srv/missing /home/admin /bin pod\n")
	c.command(show, nil, "--keep=HOME", "--chdir=..").exits(0, "/srv /root /opt/bin:/bin a=b\n")

	c.command("cd /srv; rmdir missing; ln -s gone missing", nil).exits(0, "")
	c.command("pwd; rm /srv/missing", nil).exits(0, "make /srv/missing a directory again\n/\n")
	c.command("pwd", nil).exits(0, "/srv/missing\n")

	must(t, os.Remove(c.dir+rootfs.ConfigFile))
	c.command(show, nil).exits(1, "read the image's configuration")
}

func TestACommandRunsAsTheImagesUserUnlessItNamesAnother(t *testing.T) {
	c := newRootContainer(t)
	c.mount(rootfs.Config{User: "ada"})
	const show = `echo "$HOME $(id -u) $(id -G)" $(grep CapEff /proc/self/status) >/dev/stdout`
	c.command(show, nil).exits(0, "/home/ada 7 8 50 CapEff: 0000000000000000\n")
	c.start(nil, "exec", "--", "sh", "-c", show).exits(0, "/home/ada 7 8 50 ")
	c.command(show, nil, "--run-as=root").exits(0, "/home/admin 0 0 ")
	c.command(show, nil, "--as-pod-user").exits(0, "/home/admin 0 0 ")
	c.start(nil, "exec", "--run-as=9:staff", "--", "sh", "-c", show).exits(0, "/ 9 50 ")
	c.command(show, nil, "--run-as=nemo").exits(1, "unable to find user nemo")
	c.command(show, nil, "--run-as=70000").exits(1, "IDs usually end at 65535")
}

func TestACallForFilesGetsThePathsAndTheOwnerThatACommandWouldUse(t *testing.T) {
	c := newRootContainer(t)
	c.mount(rootfs.Config{User: "ada", WorkingDir: "/app"}, "srv/app/old")
	must(t, errors.Join(os.Symlink("/srv/app", c.dir+"/app"), os.Symlink(grant.DefaultMountPath, c.dir+"/srv/app/keys")))
	c.command("", nil, "--resolve=old").exits(0, `{"paths":["/srv/app/old"],"mode":"0644"}`)
	c.command("", nil, "--resolve=/eval.sh").exits(0, `{"paths":["/eval.sh"],"chown":["7:8","eval.sh"]}`)
	c.command("", nil, "--resolve=keys", "--resolve=a/b/c", "--no-follow").exits(0, `{"paths":["/srv/app/keys","/srv/app/a/b/c"],"chown":["7:8","srv/app/a"]}`)
	for _, path := range []string{"keys", "keys/new", "/run/file", "/proc/self/environ"} {
		c.command("", nil, "--resolve="+path).exits(2, "outside the root's filesystem")
	}
	c.command(rootProgram+" runtime chown 7:8 srv && stat -c %u old keys keys/", nil, "--as-pod-user").exits(0, "7\n7\n0\n")
}

// The kernel is the model: a plan denies a call exactly if the same command fails.
func TestACallForFilesIsDeniedWhereACommandWouldBe(t *testing.T) {
	c := newRootContainer(t)
	c.mount(rootfs.Config{User: "ada", WorkingDir: "/private/app"}, "private/app/old")
	const layOut = `chmod 700 /private; rm -rf ./*; chown 7 .; mkdir own sticky system closed own/sub own/mixed; chmod 1777 sticky
		touch own/file own/read-only own/sub/file own/mixed/secret sticky/file sticky/own system/file closed/file
		chown 7 own own/* own/sub/file sticky/own; chown 0 own/mixed; chmod 444 own/read-only; chmod 600 own/mixed/secret; chmod 700 closed`
	for operation, command := range map[string]string{
		"stat": "stat %s", "read": "test -r %s", "write": "mkdir -p $(dirname %[1]s) && { test -d %[1]s || true >>%[1]s; }",
		"delete": "rm -rf %s", "copy": "cp -r %s own/target", "move": "mv %s own/target",
	} {
		paths := strings.Fields("own/file own/read-only own/sub own/mixed/secret sticky/file sticky/own system/file closed/file")
		paths = append(paths, map[string][]string{"write": {"own/a/b", "system/a/b"}, "copy": {"own/mixed"}, "delete": {"own/mixed"}}[operation]...)
		for _, path := range paths {
			c.command(layOut, nil, "--as-pod-user").exits(0, "")
			args := []string{"--resolve=" + path}
			if operation == "copy" || operation == "move" {
				args = append(args, "--resolve=own/target")
			}
			plan, _ := c.command("", []string{"NODE_MOUNTS_FILES_OPERATION=" + operation}, args...).finish()
			output, status := c.command(fmt.Sprintf(command, path), nil).finish()
			if strings.Contains(plan, `"denied":"/private/app/`+path+`"`) != (status != 0) {
				t.Errorf("%s %s: the plan is %s, but the command exits with %d: %s", operation, path, plan, status, output)
			}
		}
	}
}
