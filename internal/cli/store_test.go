package cli_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"
	batchv1 "k8s.io/api/batch/v1"
	"sigs.k8s.io/yaml"
)

const (
	firstStore     = "../store/backup/testdata/formats/0.1/store"
	storeWithForks = "../store/backup/testdata/formats/0.1-forks/store"
)

// These scripts need no cluster. Each starts with a copy of the first release's store in the directory "store", and
// one with forks in "forks".
func TestStoreScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/store",
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
		UpdateScripts:       os.Getenv(rewriteEnv) != "",
		Setup: func(env *testscript.Env) error {
			if err := os.CopyFS(env.WorkDir+"/forks", os.DirFS(storeWithForks)); err != nil {
				return err
			}
			return os.CopyFS(env.WorkDir+"/store", os.DirFS(firstStore))
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"exits": exits, "damage": damage},
	})
}

func TestTheCommandsOfTheBackupGuideWork(t *testing.T) {
	page, err := os.ReadFile("../../docs/operations/backup-and-restore.md")
	if err != nil {
		t.Fatal(err)
	}
	script := ""
	for _, block := range regexp.MustCompile("(?s)```(yaml|sh)\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		if block[1] == "sh" {
			script += block[2]
			continue
		}
		var job batchv1.CronJob
		if err := yaml.UnmarshalStrict([]byte(block[2]), &job); err != nil {
			t.Fatal(err)
		}
		command := strings.Join(job.Spec.JobTemplate.Spec.Template.Spec.Containers[0].Command, " ")
		if !strings.Contains(command, "://") { // the tests of cmd/node-mounts run the one for buckets
			script += command + "\nmv /backup/* /backup/2026-01-31\n" // the day of the examples
		}
	}
	// The volume is lost before each restore.
	script = regexp.MustCompile(`(?m)^node-mounts store copy /backup/2026-01-31 /store( team/app)?$`).ReplaceAllString(script, "rm -r /store\n$0")
	script += "node-mounts store check /store; node-mounts store extract /store team/app restored; diff -r restored /backup/app"

	cmd := exec.CommandContext(t.Context(), "sh", "-exc", strings.ReplaceAll(script, " /", " ./"))
	cmd.Dir = t.TempDir()
	if err := os.CopyFS(cmd.Dir+"/store", os.DirFS(firstStore)); err != nil {
		t.Fatal(err)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// damage DIR TEXT: flips a byte in the one pack of DIR that has this text, which is quoted as in Go.
func damage(ts *testscript.TestScript, _ bool, args []string) {
	text, err := strconv.Unquote(args[1])
	ts.Check(err)
	packs, err := filepath.Glob(ts.MkAbs(args[0]) + "/packs/*")
	ts.Check(err)
	for _, name := range packs {
		content := []byte(ts.ReadFile(name))
		if i := bytes.Index(content, []byte(text)); i >= 0 {
			content[i] ^= 1
			ts.Check(os.WriteFile(name, content, 0o600))
			return
		}
	}
	ts.Fatalf("no pack has %q", text)
}
