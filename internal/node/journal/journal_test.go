package journal_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/plan"
)

const uid = "5f0c3f1e-2d6a-4c55-9e0e-6a0f6c1d7b42"

func record() journal.Pod {
	rec := &mnt.Record{Dev: mnt.Dev{Major: 0, Minor: 51}, Root: "/home/\nu \\040", Flags: mnt.NoSUID, Inode: 7, ID: 1 << 40}
	return journal.Pod{
		Version: journal.Version, BootID: "b", UID: uid, Namespace: "ns", Name: "p",
		Tree: &journal.TreeMount{Record: rec}, Publication: &journal.TreeMount{},
		Mounts: []journal.Entry{
			{Target: "a", Identity: plan.Identity{Kind: grant.KindHome, Source: "s", Mode: grant.ReadWrite}, State: journal.Mounted, Record: rec},
			{Target: "b", State: journal.Granting},
		},
		Held: []journal.Held{{Target: "c", Record: *rec, Busy: true, Nested: []mnt.Record{{Root: "/n"}}, Reason: "w"}},
	}
}

func open(t *testing.T) (*journal.Store, string) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "journal")
	s, err := journal.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s, dir
}

// records are the names in the journal but for the lock's.
func records(t *testing.T, dir string) []string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		if e.Name() != "lock" {
			names = append(names, e.Name())
		}
	}
	return names
}

func TestARecordComesBackAsItWasSaved(t *testing.T) {
	s, dir := open(t)
	want := record()
	if err := s.Save(&want); err != nil {
		t.Fatal(err)
	}
	pods, err := s.Load()
	if err != nil || len(pods) != 1 || !reflect.DeepEqual(pods[0], want) {
		t.Fatalf("%+v, %v\nwant %+v", pods, err, want)
	}
	info, err := os.Stat(filepath.Join(dir, uid+".json"))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v: records name folders and are for the agent alone", info.Mode(), err)
	}
	for range 2 { // removing twice is no error
		if err := s.Remove(uid); err != nil {
			t.Fatal(err)
		}
	}
	if pods, err := s.Load(); err != nil || len(pods) != 0 {
		t.Errorf("after Remove: %v, %v", pods, err)
	}
}

func TestAnInterruptedWriteLeavesTheOldRecord(t *testing.T) {
	s, dir := open(t)
	want := record()
	if err := s.Save(&want); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, ".new-"+uid), []byte(`{"version":1,"ui`), 0o600); err != nil {
		t.Fatal(err)
	}
	pods, err := s.Load()
	if err != nil || len(pods) != 1 || !reflect.DeepEqual(pods[0], want) {
		t.Fatalf("%+v, %v", pods, err)
	}
	if names := records(t, dir); len(names) != 1 {
		t.Errorf("the half record is still there: %v", names)
	}
}

func TestARecordThatCannotBeReadIsSetAsideAndCostsNoOther(t *testing.T) {
	other := strings.ReplaceAll(uid, "5", "6")
	for name, text := range map[string]string{
		"not JSON":      "{",
		"empty":         "",
		"newer version": `{"version":2,"uid":"` + other + `"}`,
		"another Pod's": `{"version":1,"uid":"` + uid + `"}`,
	} {
		t.Run(name, func(t *testing.T) {
			s, dir := open(t)
			want := record()
			if err := s.Save(&want); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(dir, other+".json"), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			pods, err := s.Load()
			if err == nil || !strings.Contains(err.Error(), other) {
				t.Errorf("the error does not name the record: %v", err)
			}
			if len(pods) != 1 || pods[0].UID != uid {
				t.Errorf("the good record: %+v", pods)
			}
			if b, err := os.ReadFile(filepath.Join(dir, other+".json.unreadable")); err != nil || string(b) != text {
				t.Errorf("set aside: %q, %v", b, err)
			}
			if _, err := s.Load(); err != nil {
				t.Errorf("it is reported again: %v", err)
			}
		})
	}
}

// One flipped byte turns a field's name into an unknown one, so the field is missing.
func TestARecordThatNoAgentWritesIsSetAside(t *testing.T) {
	for name, c := range map[string]struct{ was, is string }{
		"a grant without a target":       {`"mounts":[{"target"`, `"mounts":[{"tbrget"`},
		"a grant on the tree itself":     {`"target":"a"`, `"target":"."`},
		"a grant outside the tree":       {`"target":"a"`, `"target":".."`},
		"a grant out of a folder":        {`"target":"a"`, `"target":"a/../.."`},
		"what is held without a target":  {`"held":[{"target"`, `"held":[{"tbrget"`},
		"what is held without its mount": {`"target":"c","record"`, `"target":"c","rebord"`},
	} {
		t.Run(name, func(t *testing.T) {
			s, dir := open(t)
			damage(t, s, dir, c.was, c.is)
			if pods, err := s.Load(); err == nil || !strings.Contains(err.Error(), uid) || len(pods) != 0 {
				t.Errorf("%+v, %v", pods, err)
			}
			if names := records(t, dir); !reflect.DeepEqual(names, []string{uid + ".json.unreadable"}) {
				t.Errorf("there is %v", names)
			}
		})
	}
}

func TestUnknownFieldsOfANewerAgentAreIgnored(t *testing.T) {
	s, dir := open(t)
	damage(t, s, dir, `{"target"`, `{"added":{"later":1},"target"`)
	if pods, err := s.Load(); err != nil || len(pods) != 1 || !reflect.DeepEqual(pods[0], record()) {
		t.Errorf("%+v, %v", pods, err)
	}
}

// damage saves a record, and replaces a part of its text.
func damage(t *testing.T, s *journal.Store, dir, was, is string) {
	t.Helper()
	p := record()
	if err := s.Save(&p); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, uid+".json")
	b, err := os.ReadFile(file)
	if err != nil || !strings.Contains(string(b), was) {
		t.Fatalf("no %s in %s, %v", was, b, err)
	}
	if err := os.WriteFile(file, []byte(strings.Replace(string(b), was, is, 1)), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestOnlyAUIDCanNameARecord(t *testing.T) {
	s, dir := open(t)
	for _, onUnreadable := range []string{"", ".", "..", "a/b", "../a", ".new-x", "-rf", "a\x00b", strings.Repeat("a", 129)} {
		if journal.ValidUID(onUnreadable) {
			t.Errorf("%q is valid", onUnreadable)
		}
		if err := s.Save(&journal.Pod{UID: onUnreadable}); err == nil {
			t.Errorf("%q was saved", onUnreadable)
		}
		if err := s.Remove(onUnreadable); err == nil {
			t.Errorf("%q was removed", onUnreadable)
		}
	}
	for _, good := range []string{uid, "0123456789abcdef0123456789abcdef"} {
		if !journal.ValidUID(good) {
			t.Errorf("%q is not valid", good)
		}
	}
	if names := records(t, dir); len(names) != 0 {
		t.Errorf("left: %v", names)
	}
}

func TestAFullDiskKeepsTheOldRecord(t *testing.T) {
	s, dir := open(t)
	want := record()
	if err := s.Save(&want); err != nil {
		t.Fatal(err)
	}
	// A directory in the temporary file's place makes the write fail for root too.
	if err := os.Mkdir(filepath.Join(dir, ".new-"+uid), 0o700); err != nil {
		t.Fatal(err)
	}
	changed := want
	changed.Name = "other"
	if err := s.Save(&changed); err == nil {
		t.Fatal("no error")
	}
	if pods, err := s.Load(); err != nil || len(pods) != 1 || pods[0].Name != want.Name {
		t.Errorf("%+v, %v", pods, err)
	}
}

func TestReadingChangesNothing(t *testing.T) {
	s, dir := open(t)
	want := record()
	if err := s.Save(&want); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"b.json": `{"version":99,"uid":"b"}`, ".new-c": "{"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	before := records(t, dir)
	pods, err := s.Read()
	if err == nil || len(pods) != 1 || !reflect.DeepEqual(pods[0], want) {
		t.Errorf("%+v, %v", pods, err)
	}
	if after := records(t, dir); !reflect.DeepEqual(before, after) {
		t.Errorf("there is %v, before %v", after, before)
	}
}

func TestCheckWritableLeavesNoFile(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "journal")
	s, err := journal.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	before, _ := os.ReadDir(dir)
	if err := s.CheckWritable(); err != nil {
		t.Error(err)
	}
	if after, _ := os.ReadDir(dir); len(after) != len(before) {
		t.Errorf("there are %v, before %v", after, before)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if err := s.CheckWritable(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without a folder: %v", err)
	}
}
