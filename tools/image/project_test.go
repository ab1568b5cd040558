package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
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

// lastStage returns the instructions of the Dockerfile's last stage.
func lastStage(t *testing.T) []string {
	t.Helper()
	all := text(t, "Dockerfile")
	return strings.Split(strings.TrimSpace(all[strings.LastIndex(all, "\nFROM "):]), "\n")
}

// Any other instruction in these stages would be missing from the images of `make image` and `make root-image`.
func TestDockerfileMatchesImageConfig(t *testing.T) {
	stage := lastStage(t)
	if !regexp.MustCompile(`\AFROM debian:[a-z]+-slim\z`).MatchString(stage[0]) {
		t.Errorf("%s: tools/agent-image takes the release from debian:RELEASE-slim", stage[0])
	}
	wantInstructions(t, stage[1:], "image/config.json",
		"RUN --mount=type=bind,source=image,target=/tmp/image /tmp/image/install",
		"COPY --from=mount-s3 /out/ /",
		"COPY --from=build --chmod=0755 /out/ /usr/local/bin/",
	)

	_, rest, _ := strings.Cut(text(t, "Dockerfile"), "\nFROM scratch AS root\n")
	rootStage, _, _ := strings.Cut(rest, "\nFROM ")
	wantInstructions(t, strings.Split(rootStage, "\n"), "image/root.json", "COPY --from=root-layout /layout/ /")
}

// wantInstructions checks that a stage has the instructions that add its files, then those of configFile, and no others.
func wantInstructions(t *testing.T, stage []string, configFile string, addFiles ...string) {
	t.Helper()
	t.Setenv("VERSION", "${VERSION}")
	t.Setenv("REVISION", "${REVISION}")
	config, err := readConfig(filepath.Join(root, configFile))
	must(t, err)
	want := slices.Clone(addFiles)
	for _, variable := range config.Env {
		want = append(want, "ENV "+variable)
	}
	want = append(want, "ARG VERSION=unknown", "ARG REVISION=unknown")
	for _, key := range slices.Sorted(maps.Keys(config.Labels)) {
		want = append(want, fmt.Sprintf("LABEL %s=%q", key, config.Labels[key]))
	}
	want = append(want, `ENTRYPOINT ["`+strings.Join(config.Entrypoint, `", "`)+`"]`)
	got := slices.DeleteFunc(slices.Clone(stage), func(line string) bool { return line == "" || strings.HasPrefix(line, "#") })
	if !slices.Equal(got, want) {
		t.Errorf("the stage of %s is\n%s\nwant\n%s", configFile, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if compared := (v1.Config{Env: config.Env, Labels: config.Labels, Entrypoint: config.Entrypoint}); !reflect.DeepEqual(config, compared) {
		t.Errorf("%s sets a field that the Dockerfile does not: %+v", configFile, config)
	}
}

// One list, one account, one program that trims: two builds that each had their own
// would drift.
func TestBothBuildsInstallAndTrimTheSame(t *testing.T) {
	install := text(t, "image/install")
	for _, part := range []string{`"$here/packages.txt"`, `"$here/account" /`, `"$here/trim" /`, "--no-install-recommends"} {
		if !strings.Contains(install, part) {
			t.Errorf("image/install, which the Dockerfile runs, has no %s", part)
		}
	}
	if script := text(t, "tools/agent-image"); !strings.Contains(script, "image/packages.txt image/account image/trim \"$cache\"") {
		t.Error("tools/agent-image gives tools/rootfs another list, another account or another trim")
	}
	// The instructions that install or fetch in any other way would be Docker's alone.
	for number, line := range strings.Split(text(t, "Dockerfile"), "\n") {
		if strings.Contains(line, "apt") || strings.Contains(line, "curl") {
			t.Errorf("Dockerfile:%d: %s: packages come from image/packages.txt", number+1, line)
		}
	}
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

// Runs `make image` with a cached base layer: building one needs a Debian mirror.
func TestMakeImageIsReproducible(t *testing.T) {
	cache := t.TempDir()
	recipeID := fmt.Sprintf("%x", sha256.Sum256([]byte(text(t, "image/packages.txt")+text(t, "image/account")+text(t, "image/trim")+text(t, "tools/rootfs"))))[:12]
	release := strings.TrimSuffix(strings.TrimPrefix(lastStage(t)[0], "FROM debian:"), "-slim")
	base := filepath.Join(cache, fmt.Sprintf("rootfs-%s-arm64-2026W02-%s.tar.gz", release, recipeID))
	must(t, os.Rename(newLayer(t, "etc/os-release"), base))
	build := func(modified time.Time) (archive string, content []byte) {
		binaries := writeFiles(t, map[string]string{"node-mounts": "cli", "node-mounts-agent": "agent"})
		must(t, os.Chtimes(filepath.Join(binaries, "node-mounts"), modified, modified))
		archive = filepath.Join(t.TempDir(), "image.tar")
		cmd := exec.Command(filepath.Join(root, "tools/agent-image"), "arm64", cache, imageName, archive)
		cmd.Env = append(os.Environ(), "WEEK=2026W02", "BINARIES="+binaries, "REFRESH=", "SOURCE_DATE_EPOCH=1700000000")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		content, err := os.ReadFile(archive)
		must(t, err)
		return archive, content
	}
	archive, first := build(time.Unix(1000, 0))
	img, _ := openArchive(t, archive)
	want := []string{"0644 0:0 etc/os-release", "0755 0:0 usr/local/bin/node-mounts cli", "0755 0:0 usr/local/bin/node-mounts-agent agent"}
	if got := listFiles(t, img); !slices.Equal(got, want) {
		t.Errorf("the image contains %q", got)
	}
	config, err := img.ConfigFile()
	must(t, err)
	if config.Config.Labels["org.opencontainers.image.version"] == "" || config.OS != "linux" || config.Architecture != "arm64" ||
		config.Created.Unix() != 1700000000 || !slices.Equal(config.Config.Entrypoint, []string{"/usr/local/bin/node-mounts-agent"}) {
		t.Errorf("the config is %+v", config)
	}
	if _, second := build(time.Unix(2000, 0)); !bytes.Equal(first, second) {
		t.Error("two builds of the same inputs differ")
	}
}

// The second build has another umask, and an environment for cross-compiling.
func TestMakeRootImageIsReproducible(t *testing.T) {
	build := func(setup string) (archive string, content []byte) {
		binaries := writeFiles(t, map[string]string{"node-mounts-sandbox": "sandbox", "node-mounts-agent": "agent"})
		archive = filepath.Join(t.TempDir(), "image.tar")
		cmd := exec.Command("sh", "-ec", setup+`; exec "$@"`, "sh", filepath.Join(root, "tools/root-image"), "arm64", imageName, archive)
		cmd.Env = append(os.Environ(), "BINARIES="+binaries, "SOURCE_DATE_EPOCH=1700000000", "VERSION=1.2.3")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		content, err := os.ReadFile(archive)
		must(t, err)
		return archive, content
	}
	archive, first := build("umask 022")
	img, _ := openArchive(t, archive)
	files := listFiles(t, img)
	for _, want := range []string{"0755 0:0 .node-mounts/bin/node-mounts-sandbox sandbox", "0755 0:0 proc/", "0777 0:0 usr"} {
		if !slices.Contains(files, want) {
			t.Errorf("the image lacks %q: it contains %q", want, files)
		}
	}
	config, err := img.ConfigFile()
	must(t, err)
	if len(config.RootFS.DiffIDs) != 1 || config.Architecture != "arm64" || config.Config.Labels["org.opencontainers.image.version"] != "1.2.3" {
		t.Errorf("the config is %+v", config)
	}
	if _, second := build("umask 077; export GOARCH=riscv64"); !bytes.Equal(first, second) {
		t.Error("two builds of the same inputs differ")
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
	for _, args := range [][]string{{dir, "runc"}, {"-r", dir, "runc", "busybox-static"}} {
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
