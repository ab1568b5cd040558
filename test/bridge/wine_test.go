//go:build wine

package bridge

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// `make test-wine` runs this. Each script starts in its own directory of the mount, which is $LAPTOP on the
// other side, and must print what follows it.
func TestTheWindowsBuildServesAMountUnderWine(t *testing.T) {
	scripts := []struct{ name, script, want string }{
		{"copy", `head -c 5000000 /dev/urandom >/mnt/data; mkdir d; cp /mnt/data d/café; mv d e; cmp /mnt/data $LAPTOP/e/café; cmp /mnt/data e/CAFÉ; ls e`, "café\n"},
		{"execute", `printf '#!/bin/sh\necho ran' >run; chmod +x run; ./run; cp /bin/echo .; ./echo too`, "ran\ntoo\n"},
		{"rewrite", `touch f; for text in a b; do
			head -c 3000000 /dev/zero | tr '\0' $text >$LAPTOP/f; touch -d 2020-01-01 $LAPTOP/f; cmp f $LAPTOP/f; done`, ""},
		{"fsync", `echo one >f; sync f .; chmod 444 f; sync f`, ""},
		{"append", `echo one >f; exec 3>>f; echo two >>$LAPTOP/f; echo three >&3; cat $LAPTOP/f`, "one\ntwo\nthree\n"},
		{"save", `echo 0 >f; for i in $(seq 20); do sed s/.*/$i/ f >new; mv new f; done; cat $LAPTOP/f`, "20\n"},
		{"names", `for name in run-12:30.log aux.c; do tee $name 2>&1 || true; done`, "tee: 'run-12:30.log': Invalid argument\ntee: aux.c: Invalid argument\n"},
		{"full", `dd if=/dev/zero of=f bs=1M count=2 conv=fsync 2>&1 | grep -om1 'No space left'`, "No space left\n"},
		{"excluded", `echo secret >$LAPTOP/.env; for name in .env .ENV .env. '.env::$DATA'; do cat $name 2>/dev/null || true; done; ls -A`, ""},
		{"git", `for text in one two; do echo $text >f; git add f; git -c user.name=a -c user.email=a@example.org commit -qm $text; done
			git status --short; git -C $LAPTOP fsck; git -C $LAPTOP log --format=%s; ! tee -a .GIT/config 2>/dev/null`, "two\none\n"},
	}
	must(t, unix.Mount("mnt", "/mnt", "tmpfs", 0, ""))
	must(t, os.Mkdir("/mnt/thesis", 0o755))
	laptop := filepath.Join(t.TempDir(), "thesis")
	for _, s := range scripts {
		must(t, os.MkdirAll(filepath.Join(laptop, s.name), 0o755))
	}
	// A single file is on a small disk, where the check for free space does not see it.
	must(t, errors.Join(os.Mkdir("/mnt/small", 0o755), unix.Mount("small", "/mnt/small", "tmpfs", 0, "size=1m")))
	must(t, errors.Join(os.WriteFile("/mnt/small/f", nil, 0o644), os.WriteFile(laptop+"/full/f", nil, 0o644)))
	must(t, unix.Mount("/mnt/small/f", laptop+"/full/f", "", unix.MS_BIND, ""))
	t.Cleanup(func() { _ = unix.Unmount(laptop+"/full/f", unix.MNT_DETACH) })
	must(t, exec.Command("git", "init", "-q", laptop+"/git").Run())
	must(t, exec.Command("git", "-C", laptop+"/git", "config", "core.fileMode", "false").Run()) // as Git for Windows does

	share := run(t, `wine "$NODE_MOUNTS_EXE" share --writable --exclude .env Z:`+laptop, relayAt(t), token)
	run(t, share.mountCommand()).until("connected")
	for _, s := range scripts {
		t.Run(s.name, func(t *testing.T) {
			cmd := exec.Command("timeout", "300", "sh", "-ec", "cd /mnt/thesis/"+s.name+"; "+s.script)
			cmd.Env = append(os.Environ(), "LAPTOP="+filepath.Join(laptop, s.name))
			if out, err := cmd.CombinedOutput(); err != nil || string(out) != s.want {
				t.Errorf("got %q, %v; want %q", out, err, s.want)
			}
		})
	}
	if !t.Failed() {
		share.until("run-12:30.log")
	}
}
