//go:build linux

package main

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/test/storetest"
)

const readOnlyPolicy = `{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject", "s3:ListBucket"], "Resource": ["arn:aws:s3:::*"]}]}`

func TestTheStoreCommandsOnABucket(t *testing.T) {
	server := storetest.StartMinIO(t)
	run := func(name string, test func(*testing.T, user, *storetest.S3)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			prefix := strings.Fields(name)[0]
			u := newUser(t, server.Env()...).with("PREFIX="+prefix, "URL="+server.URL(prefix+"/store"), "OTHER="+server.URL(prefix+"/store-2"))
			u.run(0, `node-mounts store copy store "$URL"`, "team/workspace-id (app): copied record 9 and 4 packs")
			test(t, u, server)
		})
	}
	run("backups go to a bucket, between buckets and back", backupAndRestore)
	run("reading needs no right to write", readOnly)
	run("mistakes in a URL are errors", wrongURLs)
	run("overlap of a store and its target is refused", overlaps)
	run("forged records do not reach the backup of an earlier day", forgedRecord)
	run("expiry counts only complete backups, and follows only a success", expiry)
	run("damage in an old checkpoint is reported, and new work is backed up", oldDamage)
	run("repair replaces a damaged object", repair)
}

func backupAndRestore(t *testing.T, u user, _ *storetest.S3) {
	const backUp = `node-mounts store copy "$URL" "$OTHER"`
	u.run(0, backUp, "copied record 9")
	if out := u.run(0, backUp); out != "" {
		t.Errorf("the second run prints %s", out)
	}
	u.run(0, `node-mounts store copy "$OTHER" restored
		diff <(node-mounts store list store team/app --checkpoints) <(node-mounts store list "$OTHER" team/app --checkpoints)
		diff -r store/team/workspace-id/packs restored/team/workspace-id/packs
		node-mounts store extract store team/app local
		node-mounts store extract "$OTHER" team/app remote
		diff -r local remote
		node-mounts store check restored`)
}

func readOnly(t *testing.T, u user, server *storetest.S3) {
	for key, value := range server.Session(t, readOnlyPolicy) {
		u = u.with(key + "=" + value)
	}
	u.run(0, `node-mounts store list "$URL"; node-mounts store check "$URL"; node-mounts store extract "$URL" team/app app; node-mounts store copy "$URL" backup`,
		"Recovered", "(app): intact", "copied record 9")
	u.run(1, `node-mounts store copy store "$OTHER"`, "nothing was copied to s3://store/reading/store-2", "HTTP 403", "hint: a TARGET needs the rights")

	// The same credentials as a profile.
	u.run(0, `mkdir ~/.aws
		printf '[reader]\naws_access_key_id=%s\naws_secret_access_key=%s\naws_session_token=%s\n' $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY $AWS_SESSION_TOKEN >~/.aws/credentials
		unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN
		AWS_PROFILE=reader node-mounts store list "$URL"`, "workspace-id")
}

func wrongURLs(t *testing.T, u user, server *storetest.S3) {
	server.Do(t, http.MethodPut, "/store/mistakes/volume/.node-mounts/store/team/id/records/1.json", nil)
	for _, command := range []string{`list "$WRONG" -o json`, `copy "$WRONG" store`} {
		run := func(status int, url string, want ...string) {
			u.with("WRONG="+url).run(status, "node-mounts store "+command, want...)
		}
		run(1, server.URL("mistakes/stor"), "s3://store/mistakes/stor has no workspace or snapshot", "check the prefix")
		run(1, server.URL("mistakes"), "s3://store/mistakes has no workspace or snapshot")
		run(1, strings.Replace(server.URL(""), "s3://store", "s3://absent", 1), "read s3://absent", "NoSuchBucket")
		run(2, server.URL("mistakes/volume"), "add /.node-mounts/store to the prefix")
	}
	u.run(1, `node-mounts store copy store "${URL/s3:\/\/store/s3://absent}"`, "NoSuchBucket")
	u.run(2, `node-mounts store copy store s3:/store/backup`, "it must start with s3://")
	u.run(2, `node-mounts store extract store team/app "$URL"`, "OUTPUT must be on this machine")
	out := u.with("AWS_SECRET_ACCESS_KEY=hunter2").run(1, `node-mounts store list "$URL"`, "HTTP 403", "the cloud's own tools")
	out += u.run(2, `node-mounts store list s3://key:hunter2@store`, "must not hold credentials")
	out += u.with("AWS_EC2_METADATA_DISABLED=true").run(1, `unset AWS_ACCESS_KEY_ID; node-mounts store list "$URL"`, "there are no credentials", "log in")
	if strings.Contains(out, "hunter2") {
		t.Errorf("a credential is printed: %s", out)
	}
	if strings.Contains(out, "store.secretName") {
		t.Errorf("an error names a Secret, which this command does not read: %s", out)
	}
	u.run(0, `[ "$(ls)" = store ]`)
}

func overlaps(t *testing.T, u user, server *storetest.S3) {
	before := server.Keys(t, "overlap/")
	otherAddress := server.Front(t, "127.0.0.1:0")
	for _, prefix := range []string{"overlap/store", "overlap/store/backup", "overlap"} {
		for _, target := range []string{server.URL(prefix), otherAddress.URL(prefix)} {
			u.with("TARGET="+target).run(2, `node-mounts store copy "$URL" "$TARGET"`, "overlaps the store s3://store/overlap/store")
		}
	}
	if after := server.Keys(t, "overlap/"); !slices.Equal(before, after) {
		t.Errorf("the keys have changed from %q to %q", before, after)
	}
}

func repair(t *testing.T, u user, server *storetest.S3) {
	key := "/store/" + server.Keys(t, "repair/store/team/workspace-id/packs/")[0]
	content := server.Do(t, http.MethodGet, key, nil)
	content[0] ^= 1
	server.Do(t, http.MethodPut, key, content)
	u.run(3, `node-mounts store check "$URL"`, "(app): pack ")
	u.run(0, `node-mounts store copy store "$URL" --repair; node-mounts store check "$URL"`, "replaced 1 pack")
}

// Garage ignores conditional writes.
//
//soak:only workspaces
func TestABucketThatCannotFenceTakesOnlyABackup(t *testing.T) {
	server := storetest.StartGarage(t)
	u := newUser(t, server.Env()...).with("URL=" + server.URL("backup"))
	u.run(1, `node-mounts store copy store "$URL"`, "nothing was copied", "hint: pass --no-fence")
	if keys := server.Keys(t, ""); len(keys) > 0 {
		t.Errorf("the refused copy has left %q", keys)
	}
	u.run(0, `node-mounts store copy store "$URL" --no-fence; node-mounts store check "$URL"; node-mounts store copy "$URL" restored; node-mounts store check restored`)
}
