package teams_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	batchv1 "k8s.io/api/batch/v1"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// deleteHomeCommand returns the command of the Job in the guide. test/e2e runs the Job itself.
func deleteHomeCommand(t *testing.T) []string {
	text, err := os.ReadFile("../../docs/operations/delete.md")
	must(t, err)
	_, rest, _ := strings.Cut(string(text), "kubectl create -f - -o name\n")
	manifest, _, _ := strings.Cut(rest, "\nEND\n")
	var job batchv1.Job
	must(t, yaml.UnmarshalStrict([]byte(manifest), &job))
	return job.Spec.Template.Spec.Containers[0].Command
}

// sharedVolume has homes with the symlinks that their tenants could plant.
func sharedVolume(t *testing.T) string {
	root := t.TempDir()
	for _, dir := range []string{".node-mounts/store", "groups/a", "home/users/ada/sub", "home/users/ada2", "home/users/-rf", "home/users/oidc%3A%41da"} {
		must(t, os.MkdirAll(filepath.Join(root, dir), 0o755))
		must(t, os.WriteFile(filepath.Join(root, dir, "file"), nil, 0o644))
	}
	for link, target := range map[string]string{"ada/other": "../ada2", "ada/sub/root": root, "link": "ada2", "dangling": "none"} {
		must(t, os.Symlink(target, filepath.Join(root, "home/users", link)))
	}
	return root
}

func pathsIn(t *testing.T, root string) (paths []string) {
	must(t, fs.WalkDir(os.DirFS(root), ".", func(path string, _ fs.DirEntry, err error) error {
		paths = append(paths, path)
		return err
	}))
	return paths
}

func TestTheJobOfTheGuideDeletesOnlyTheNamedHome(t *testing.T) {
	command := deleteHomeCommand(t)
	run := func(root, folder string) (string, error) {
		cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
		cmd.Dir, cmd.Env = root, append(os.Environ(), "FOLDER="+folder)
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	refused := []string{"", ".", "..", "../..", "/", "ada/", "ada/sub", "link/", "ada/../ada2", "*", "ada*", "ada ada2", "ada\nada2", "$(id)"}
	accepted := []string{"ada", "ad", "-rf", "link", "dangling", policy.EscapeUser("oidc:Ada"), policy.EscapeUser(".."), policy.EscapeUser("../ada")}
	for _, folder := range slices.Concat(refused, accepted) {
		root, isAccepted := sharedVolume(t), slices.Contains(accepted, folder)
		want := pathsIn(t, root)
		if isAccepted {
			want = slices.DeleteFunc(want, func(path string) bool { return strings.HasPrefix(path+"/", "home/users/"+folder+"/") })
		}
		out, err := run(root, folder)
		if got := pathsIn(t, root); !slices.Equal(got, want) || isAccepted != (err == nil) {
			t.Errorf("%q: %v, %s\nthe volume has %q, want %q", folder, err, out, got, want)
		}
	}

	root := sharedVolume(t)
	must(t, os.RemoveAll(root+"/home/users"))
	must(t, os.Symlink("../groups", root+"/home/users"))
	if out, err := run(root, "a"); err == nil || !slices.Contains(pathsIn(t, root), "groups/a/file") {
		t.Errorf("through a symlink in place of the homes: %v, %s", err, out)
	}
}
