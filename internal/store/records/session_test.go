package records_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

func mustCommit(t *testing.T, series records.Series, r records.Record) records.Record {
	t.Helper()
	head, err := series.Commit(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	return head
}

func TestASessionNoticesWhateverHappensToTheRecordThatItRemembers(t *testing.T) {
	t.Parallel()
	own := records.Record{Writer: records.Writer{ID: "mine"}, Packs: []pack.Pack{{Name: "1-a.pack", Size: 2}}}
	const packPath = dir + "/packs/1-a.pack"
	for name, c := range map[string]struct {
		change    func(*storagetest.Memory)
		isNoticed func(records.Record, error) bool
	}{
		"a backup with another record of its number and size": {
			func(files *storagetest.Memory) {
				line, _, _ := bytes.Cut(files.Files()[firstRecord], []byte("\n"))
				body := bytes.Replace(line, []byte("mine"), []byte("your"), 1)
				half := fmt.Appendf(nil, "%s\n\"sha256:%x\"\n", body, sha256.Sum256(body))
				files.Set(firstRecord, bytes.Repeat(half, 2))
			},
			func(head records.Record, _ error) bool { return head.Writer.ID == "your" },
		},
		"it is overwritten": {
			func(files *storagetest.Memory) { files.Set(firstRecord, make([]byte, len(files.Files()[firstRecord]))) },
			func(_ records.Record, err error) bool { return errors.Is(err, records.ErrDamaged) },
		},
		"it is deleted": {
			func(files *storagetest.Memory) { _ = files.Delete(t.Context(), firstRecord) },
			func(_ records.Record, err error) bool { return errors.Is(err, fs.ErrNotExist) },
		},
		"a later one is lost": {
			func(files *storagetest.Memory) { files.Set(dir+"/packs/3-a.pack", nil) },
			func(_ records.Record, err error) bool { return errors.Is(err, records.ErrDamaged) },
		},
		"its pack is truncated": {
			func(files *storagetest.Memory) { files.Set(packPath, []byte("x")) },
			func(head records.Record, _ error) bool { return len(head.Missing) == 1 },
		},
		"a pack arrives late": {
			func(files *storagetest.Memory) { files.Set(dir+"/packs/1-late.pack", nil) },
			func(head records.Record, _ error) bool { return head.Listing.HasLeftovers },
		},
	} {
		files := &storagetest.Memory{}
		files.Set(packPath, []byte("xx"))
		series := records.Series{Storage: files, Dir: dir, Session: &records.Session{}}
		mustCommit(t, series, own)
		if head, err := series.Head(t.Context()); c.isNoticed(head, err) {
			t.Errorf("%s: before the change, the head is %+v, %v", name, head, err)
		}
		c.change(files)
		if head, err := series.Head(t.Context()); !c.isNoticed(head, err) {
			t.Errorf("%s: the head is %+v, %v", name, head, err)
		}
	}
}

func TestOnlyASessionThatHasSeenItsLastCommitSucceedSettlesWithoutAnother(t *testing.T) {
	t.Parallel()
	network := storagetest.NewNetwork(storagetest.NewBucket(), 0, storagetest.Conditions{})
	series := records.Series{Storage: network, Dir: dir, Session: &records.Session{}}
	head := mustCommit(t, series, records.Record{})
	wantCommits := func(when string, want int64) {
		t.Helper()
		settled, err := series.FencePendingCommits(t.Context(), head)
		if err != nil || settled.Number != head.Number+want {
			t.Fatalf("%s, the record %d is followed by %d, %v", when, head.Number, settled.Number, err)
		}
		head = settled
	}
	wantCommits("after a success", 0)

	network.SetConditions(storagetest.Conditions{Choose: func(storagetest.Request) storagetest.Fate { return storagetest.Delayed }})
	if _, err := series.Commit(t.Context(), head.Tombstone()); err == nil {
		t.Fatal("the commit has succeeded")
	}
	network.SetConditions(storagetest.Conditions{})
	mustCommit(t, series.Recovered("writer"), records.Record{}) // which does not affect this series
	wantCommits("after a timeout", 1)
	network.Flush()
	if newest, err := series.Head(t.Context()); err != nil || newest.Purged {
		t.Errorf("the head is %+v, %v", newest, err)
	}
	wantCommits("once it is settled", 0)

	series.Session = &records.Session{}
	wantCommits("after a restart", 1)
	series.Session = nil
	wantCommits("without a session", 1)
	wantCommits("again without a session", 1)
}

func TestSettlingOnAFullVolumeCancelsTheCommitsInProgress(t *testing.T) {
	t.Parallel()
	files, series, head := create(t, records.Record{})
	abandoned, err := files.Create(t.Context(), path.Join(dir, "records/2.json"))
	if err != nil {
		t.Fatal(err)
	}
	series.Storage = storagetest.Intercept(files, func(op storagetest.Op, _ string, perform func() error) error {
		if op == storagetest.Create {
			return storage.ErrFull
		}
		return perform()
	})
	if settled, err := series.FencePendingCommits(t.Context(), head); err != nil || settled.Number != head.Number {
		t.Errorf("the head is %+v, %v", settled, err)
	}
	if err := abandoned.Commit(); err == nil {
		t.Error("the abandoned commit has taken effect")
	}
}

func TestAnExpectedHeadIsReadDuringTheListingAndAnyOtherAfterIt(t *testing.T) {
	t.Parallel()
	files := &storagetest.Memory{}
	series := records.Series{Storage: files, Dir: dir}
	var head records.Record
	for range 3 {
		head = mustCommit(t, series, head)
	}
	for expected, wantReads := range []int{1, 2, 2, 1, 2} {
		reads := make(chan string, 2)
		series.Storage = storagetest.Intercept(files, func(op storagetest.Op, name string, perform func() error) error {
			if op == storagetest.Read {
				reads <- name
			} else if expected > 0 {
				reads <- <-reads // the read must not wait for the listing
			}
			return perform()
		})
		got, err := series.Expecting(int64(expected)).Head(t.Context())
		if err != nil || got.Number != head.Number || len(reads) != wantReads {
			t.Errorf("expecting %d, %d reads have found the head %d: %v", expected, len(reads), got.Number, err)
		}
	}
	head.Writer.Pod = strings.Repeat("x", 200_000)
	head = mustCommit(t, records.Series{Storage: files, Dir: dir}, head)
	series.Storage = files
	if got, err := series.Expecting(head.Number).Head(t.Context()); err != nil || got.Writer != head.Writer {
		t.Errorf("a large record is not read whole: %v", err)
	}
}
