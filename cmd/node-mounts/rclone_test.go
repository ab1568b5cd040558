//go:build linux

package main

import (
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/storetest"
)

// rcloneScripts returns the guide's commands, with local paths, and without those that need a cluster.
func rcloneScripts(t *testing.T) (toBucket, toVolume string) {
	page, err := os.ReadFile("../../docs/reference/recovery.md")
	must(t, err)
	local := strings.NewReplacer("/shared/", "./shared/", "my-bucket", storetest.Bucket)
	var scripts []string
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		if strings.Contains(block[1], "rclone copy") {
			scripts = append(scripts, local.Replace(block[1]))
		}
	}
	if len(scripts) != 2 {
		t.Fatalf("the guide has these blocks with rclone copy: %q", scripts)
	}
	return scripts[0], scripts[1]
}

//soak:only workspaces
func TestRcloneMovesAStoreToABucketAndBack(t *testing.T) {
	const root = "shared/.node-mounts/store"
	server := storetest.StartMinIO(t)
	t.Setenv("PATH", assets.Path(t, "rclone", "bin")+":"+os.Getenv("PATH"))
	u := newUser(t, server.Env()...).with(
		"STORE_URL="+server.URL("store"), "RCLONE_CONFIG_CLOUD_TYPE=s3", "RCLONE_CONFIG_CLOUD_PROVIDER=Minio", "RCLONE_CONFIG_CLOUD_ENV_AUTH=true",
		"RCLONE_CONFIG_CLOUD_ENDPOINT="+server.Endpoint, "ROOT="+root,
	)
	toBucket, toVolume := rcloneScripts(t)
	// A snapshot's packs are hard links, the record of a takeover can be empty, and a crash leaves partial files.
	u.run(0, `mkdir -p shared/.node-mounts; mv store $ROOT; cd $ROOT/team
		cp -al snapshot-id linked-id
		mkdir -p empty-id/records
		touch workspace-id/records/5.json
		echo half >workspace-id/records/10.json.ABCDEFGHIJKL.partial
		echo half >workspace-id/packs/10-abcdefgh.pack.ABCDEFGHIJKL.partial`)
	volume := records.Series{Storage: storage.Local(u.dir + "/" + root), Dir: "team/large-id"}
	_, err := checkpointstest.Save(t.Context(), volume, map[string]string{"large": checkpointstest.Incompressible(12 << 20)})
	must(t, err)
	listing := u.run(0, `node-mounts store list $ROOT -o json`)
	files := slices.DeleteFunc(u.files(root), func(name string) bool { return strings.HasSuffix(name, storage.PartialSuffix) })

	u.run(0, toBucket, "team/linked-id", "team/large-id: intact")
	wantKeys(t, server, files)
	u.with("RCLONE_S3_DIRECTORY_MARKERS=true").run(0, `rclone copy --create-empty-src-dirs $ROOT cloud:store/marked`)
	if !slices.Contains(server.Keys(t, "marked/"), "marked/team/empty-id/records/") {
		t.Errorf("there are no directory markers: %q", server.Keys(t, "marked/"))
	}
	for _, url := range []string{server.URL("store"), server.URL("marked")} {
		if got := u.with("URL="+url).run(0, `node-mounts store check "$URL" >/dev/null; node-mounts store list "$URL" -o json`); got != listing {
			t.Errorf("%s has %s, want %s", url, got, listing)
		}
	}

	server.Do(t, http.MethodPut, "/store/store/.node-mounts-tmp/probe-A", nil)
	server.Do(t, http.MethodPut, "/store/store/team/", nil)
	u.run(0, "mv shared old; umask 022\n"+toVolume, "team/large-id: intact")
	if got := u.files(root); !slices.Equal(got, files) {
		t.Errorf("the volume has %q, want %q", got, files)
	}
	if out := u.run(0, `find $ROOT -perm /077 -o ! -user "$(id -u)"; diff -r -x '*.partial' -x empty-id old/.node-mounts/store $ROOT`); out != "" {
		t.Errorf("others can read %s", out)
	}

	// The source then saves, and purges a snapshot, whose directory goes in the end.
	_, err = checkpointstest.Save(t.Context(), volume, map[string]string{"later": "work"})
	must(t, err)
	u.run(0, "rm -r $ROOT/team/linked-id\n"+toBucket, "team/large-id: intact", "team/linked-id")
	u.run(0, `node-mounts store extract "$STORE_URL" team/large-id later; cat later/later`, "work")
	u.run(0, strings.Replace(toBucket, "rclone copy", "rclone sync", 1))
	server.Do(t, http.MethodDelete, "/store/store/team/", nil)
	wantKeys(t, server, u.files(root))
}

func wantKeys(t *testing.T, server *storetest.S3, files []string) {
	t.Helper()
	var got []string
	for _, key := range server.Keys(t, "store/") {
		got = append(got, strings.TrimPrefix(key, "store/"))
	}
	slices.Sort(got)
	if !slices.Equal(got, files) {
		t.Errorf("the bucket has %q, want %q", got, files)
	}
}
