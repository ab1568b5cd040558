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
	"github.com/datalayer/node-mounts/test/storetest"
)

// documentedBackup returns the command of the guide's CronJob for buckets, from $URL to $OTHER.
func documentedBackup(t *testing.T) string {
	page, err := os.ReadFile("../../docs/operations/backup-and-restore.md")
	must(t, err)
	cronJob := regexp.MustCompile(`command: \[(.*), "s3://.*", "s3://.*"\]`).FindStringSubmatch(string(page))
	return strings.ReplaceAll(cronJob[1], ",", "") + ` "$URL" "$OTHER"`
}

// backupOf returns the shell's word for the URL of a day's backup.
func backupOf(day string) string { return `"${OTHER/store-2/store-2/` + day + `}"` }

// days returns the names in $OTHER, sorted.
func days(t *testing.T, server *storetest.S3, prefix string) (names []string) {
	for _, key := range server.Keys(t, prefix+"/store-2/") {
		names = append(names, strings.Split(key, "/")[2])
	}
	return slices.Compact(names)
}

func (u user) localSeries(id string) records.Series {
	return records.Series{Storage: storage.Local(u.dir + "/store"), Dir: "team/" + id}
}

func forgedRecord(t *testing.T, u user, _ *storetest.S3) {
	backUp, earlier := documentedBackup(t), backupOf("2001-01-01")
	u.run(0, `node-mounts store copy "$URL" `+earlier+"; "+backUp, "is complete")
	_, err := u.localSeries("workspace-id").Update(t.Context(), func(r *records.Record) error {
		forged := records.Checkpoint{Number: r.Number + 1, Root: r.Git.Root, Previous: r.Newest().Number}
		r.Checkpoints, r.Packs = []records.Checkpoint{forged}, nil
		return nil
	})
	must(t, err)
	u.run(0, `node-mounts store extract "$URL" team/app before; node-mounts store copy store "$URL"`)
	u.run(0, backUp, "copied record 10")
	u.run(0, `node-mounts store copy `+earlier+` restored; node-mounts store extract restored team/app after; diff -r before after`)
}

func expiry(t *testing.T, u user, server *storetest.S3) {
	backUp := documentedBackup(t) + " --keep=1"
	for _, day := range []string{"2001-01-01", "2001-01-02", "2001-01-03", "1-by-hand"} {
		u.run(0, `node-mounts store copy store `+backupOf(day)+` team/start`)
	}
	server.Do(t, http.MethodPut, "/store/expiry/store-2/2001-01-03/INCOMPLETE", nil)

	const unreadable = "/store/expiry/store/team/workspace-id/records/10.json"
	server.Do(t, http.MethodPut, unreadable, []byte("garbage"))
	u.run(3, backUp)
	all := days(t, server, "expiry")
	if len(all) != 5 {
		t.Fatalf("a failed backup has left %q", all)
	}
	today := backupOf(all[4])
	u.run(3, `node-mounts store check `+today, "is incomplete")
	u.run(3, `node-mounts store copy `+today+` restored`, "(start): copied", "is incomplete")

	server.Do(t, http.MethodDelete, unreadable, nil)
	u.run(0, backUp, "deleted the backup of 2001-01-01")
	all = days(t, server, "expiry")
	if !slices.Equal(all[:3], []string{"1-by-hand", "2001-01-02", "2001-01-03"}) {
		t.Errorf("the backups are %q", all)
	}
	u.run(0, `node-mounts store check `+backupOf(slices.Max(all)), "(app): intact")

	u.run(2, backUp+" --keep=0", "at least 1")
	u.run(1, `node-mounts store backup "$OTHER" "$URL"`, "has no workspace or snapshot")
	u.run(2, `node-mounts store backup store "$URL"`, "is a store")
	u.run(2, `node-mounts store backup `+backupOf("2001-01-02")+` "$OTHER"`, "overlaps")
}

func oldDamage(t *testing.T, u user, server *storetest.S3) {
	series := u.localSeries("notes")
	_, err := series.Commit(t.Context(), records.Record{Writer: records.Writer{ID: "writer"}, Released: true})
	must(t, err)
	save := func(text string) {
		_, err := checkpointstest.Save(t.Context(), series, map[string]string{"file": text})
		must(t, err)
		u.run(0, `node-mounts store copy store "$URL" team/notes`)
	}
	save("first")
	u.run(0, `node-mounts store copy "$URL" existing`)
	save("second")
	key := "/store/" + slices.Max(server.Keys(t, "damage/store/team/notes/packs/"))
	intact := server.Do(t, http.MethodGet, key, nil)
	server.Do(t, http.MethodPut, key, []byte(strings.Replace(string(intact), "second", "broken", 1)))

	for _, text := range []string{"third", "fourth"} {
		save(text)
		u.run(3, `node-mounts store copy "$URL" existing`, "notes: copied record", "no intact copy")
		u.run(3, documentedBackup(t), "notes: copied record", "no intact copy", "is complete")
		u.run(3, `node-mounts store copy `+backupOf(slices.Max(days(t, server, "damage")))+` restored`, "no intact copy")
		for _, store := range []string{"existing", "restored"} {
			u.run(0, `node-mounts store extract `+store+` team/notes - --tar | tar -xO file`, text)
		}
	}
	server.Do(t, http.MethodPut, key, intact)
	u.run(0, `node-mounts store copy "$URL" existing; node-mounts store check existing`)
}
