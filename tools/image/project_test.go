package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const root = "../.."

func text(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// An existing name or ID would belong to another account.
func TestGitAccountHasAUniqueNameAndID(t *testing.T) {
	make := func(passwd string) (made string, err error) {
		dir := writeFiles(t, map[string]string{"etc/passwd": passwd, "etc/group": "root:x:0:\n", "etc/shadow": "root:*::::::::\n", "etc/gshadow": "root:*::\n"})
		if out, err := exec.Command(filepath.Join(root, "image/account"), dir+"/").CombinedOutput(); err != nil {
			return "", fmt.Errorf("%w: %s", err, out)
		}
		for _, name := range []string{"passwd", "group", "shadow", "gshadow"} {
			b, err := os.ReadFile(filepath.Join(dir, "etc", name))
			if err != nil {
				return "", err
			}
			made += strings.Split(string(b), "\n")[1] + "\n"
		}
		return made, nil
	}
	const want = "node-mounts-git:x:61000:61000:git of Node Mounts:/nonexistent:/usr/sbin/nologin\nnode-mounts-git:x:61000:\n" +
		"node-mounts-git:*:::::::\nnode-mounts-git:*::\n"
	if made, err := make("root:x:0:0:root:/root:/bin/sh\n"); err != nil || made != want {
		t.Errorf("made %q, %v", made, err)
	}
	for _, taken := range []string{"node-mounts-git:x:1:1::/:/x\n", "other:x:61000:1::/:/x\n"} {
		if made, err := make(taken); err == nil {
			t.Errorf("beside %q it made %q", taken, made)
		}
	}
}

func TestPackageListHasTheToolsTheAgentRuns(t *testing.T) {
	have := map[string]bool{}
	for _, line := range strings.Split(text(t, "image/packages.txt"), "\n") {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		if !regexp.MustCompile(`\A[a-z0-9][a-z0-9+.-]+\z`).MatchString(line) {
			t.Errorf("%q is not the name of one package", line)
		}
		if have[line] {
			t.Errorf("%s is there twice", line)
		}
		have[line] = true
	}
	for _, name := range []string{"ca-certificates", "curl", "fuse3", "git", "nfs-common", "openssh-client", "util-linux"} {
		if !have[name] {
			t.Errorf("%s is missing", name)
		}
	}
}

// Folders that are complete are used as they are, also where apt is missing.
func TestUnpackedPackagesAreNotDownloadedAgain(t *testing.T) {
	dir := filepath.Join(writeFiles(t, map[string]string{"debs/.request": " busybox-static runc\n", "debs/f": "kept"}), "debs")
	tool := func(args ...string) (string, error) {
		cmd := exec.Command(filepath.Join(root, "tools/debs"), args...)
		cmd.Env = append(os.Environ(), "PATH="+without(t, "apt-get", "apt-cache"))
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	for _, packages := range [][]string{{"busybox-static", "runc"}, {"runc", "busybox-static"}} {
		if out, err := tool(append([]string{dir}, packages...)...); err != nil {
			t.Errorf("%v: %v\n%s", packages, err, out)
		}
	}
	// Another list, or the same with what it depends on, is another request.
	for _, args := range [][]string{{dir, "runc"}, {dir, "-r", "runc", "busybox-static"}} {
		if out, err := tool(args...); err == nil {
			t.Errorf("%v: was taken for what is there\n%s", args, out)
		}
	}
	if _, err := os.Stat(filepath.Join(dir, "f")); err != nil {
		t.Errorf("a failed request took what was there: %v", err)
	}
	if left, err := filepath.Glob(dir + ".*"); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v (%v)", left, err)
	}
	if out, err := tool(dir); err == nil || !strings.Contains(out, "usage:") {
		t.Errorf("without packages: %v\n%s", err, out)
	}
}

// without is a PATH with the system's programs, where some fail.
func without(t *testing.T, names ...string) string {
	t.Helper()
	dir := t.TempDir()
	for _, name := range names {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\nexit 100\n"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return dir + ":" + os.Getenv("PATH")
}
