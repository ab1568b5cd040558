package main

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

func TestOnlyAnUnchangedTaggedCommitHasAReleaseVersion(t *testing.T) {
	const image = "ghcr.io/datalayer/node-mounts" // without a tag, or `tools/version set` would edit this test
	dir := writeFiles(t, map[string]string{
		"tools/version":                 text(t, "tools/version"),
		"charts/node-mounts/Chart.yaml": "version: 0.1.0\nappVersion: 0.1.0\n",
		"guide.md":                      image + ":0.1.0 10.1.0.0/16\n",
		"examples/pool.yaml":            "image: " + image + "-root:0.1.0\n",
	})
	for _, step := range []struct{ script, want string }{
		{"git init -q; git add .; git -c user.name=a -c user.email=a@example.org commit -qm a", `0\.1\.0-dev\.g[0-9a-f]{12}`},
		{"git tag vendor", `0\.1\.0-dev\.g[0-9a-f]{12}`},
		{"git tag v1.2.3-rc.1", `1\.2\.3-rc\.1`},
		{"git tag v1.2.3", `1\.2\.3`},
		{"bash tools/version set 2.0.0-rc.1", `2\.0\.0-dev\.g[0-9a-f]{12}\.dirty`},
		{"bash tools/version set 2.0.0; grep -qx '" + image + ":2.0.0 10.1.0.0/16' guide.md", `2\.0\.0-dev\..*`},
		{"grep -qx 'image: " + image + "-root:2.0.0' examples/pool.yaml", `2\.0\.0-dev\..*`},
	} {
		cmd := exec.Command("bash", "-ec", step.script+"; bash tools/version")
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null")
		out, err := cmd.CombinedOutput()
		if err != nil || !regexp.MustCompile(`\A`+step.want+`\z`).MatchString(strings.TrimSpace(string(out))) {
			t.Fatalf("after %q the version is %q (%v), want %s", step.script, out, err, step.want)
		}
	}
}
