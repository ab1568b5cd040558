package grant

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestAStatusListsEveryCopyHoweverLongItIs(t *testing.T) {
	name := strings.Repeat("a", 127)
	st := Status{State: StateDegraded, Failed: map[string]Code{}}
	for i := range MaxCopies {
		st.Copies = append(st.Copies, Copy{
			ID: fmt.Sprintf("%016x", i), Target: name + "/" + name + "/" + name, User: name, Base: name, Size: MaxSize, Mounted: i == 1,
		})
	}
	for i := range MaxEntries {
		st.Failed[fmt.Sprint(name, i)] = CodeMountFailed
	}
	got, err := DecodeStatus(st.Encode())
	if err != nil || !slices.Equal(got.Copies, st.Copies) || len(st.Encode()) > maxStatus {
		t.Fatalf("%d copies in %d bytes: %v", len(got.Copies), len(st.Encode()), err)
	}
	if mounted, _ := got.MountedCopy(st.Copies[0].Target); mounted != st.Copies[1] {
		t.Errorf("the mounted copy is %+v", mounted)
	}
}

func TestADiscardIsPendingWhileItsUserHasThatCopy(t *testing.T) {
	copies := []Copy{{ID: "1", User: "ada"}, {ID: "2", User: "bob"}, {ID: "3"}}
	all := DecodeDiscards(`[{"id":"3"},{"id":"1","user":"ada"},{"id":"1","user":"ada"},{"id":"2","user":"ada"},{"id":"2"},{"id":"gone"}]`)
	if got, want := *all.Pending(copies).Encode(), `[{"id":"1","user":"ada"},{"id":"3"}]`; got != want {
		t.Errorf("pending: %s, want %s", got, want)
	}
	for _, malformed := range []string{"", "null", "{}", `[{"id":"1","user":1}]`} {
		if DecodeDiscards(malformed).Encode() != nil {
			t.Errorf("%q is not treated as absent", malformed)
		}
	}
}

func TestTheUserAndTheFileModeAreHashedButTheRequestIsNot(t *testing.T) {
	const entry = `[{"kind":"secret","source":"keys","target":"t"%s}]`
	plain := Decode(fmt.Sprintf(entry, ""))
	for fields, hashed := range map[string]bool{
		`,"user":"0a-1"`: true, `,"file_mode":"0440"`: true, `,"request":"binding/ada","missing":"repo"`: false, `,"secret_version":"7"`: false,
	} {
		set := Decode(fmt.Sprintf(entry, fields))
		encoded, err := Encode(set.Mounts)
		if err != nil || len(set.Mounts) != 1 || set.Mounts[0] == plain.Mounts[0] || Decode(encoded).Mounts[0] != set.Mounts[0] {
			t.Errorf("%s: %+v is encoded as %s, %v", fields, set, encoded, err)
		}
		if (set.Hash != plain.Hash) != hashed {
			t.Errorf("%s: the hash is %s, and %s without", fields, set.Hash, plain.Hash)
		}
	}
	for _, fields := range []string{
		`,"user":"ada lovelace"`, `,"user":1`, `,"file_mode":256`, `,"file_mode":"0"`, `,"file_mode":"4755"`, `,"file_mode":"8"`,
		`,"request":"a\nb"`, `,"missing":true`, `,"missing":"../a"`,
	} {
		if set := Decode(fmt.Sprintf(entry, fields)); len(set.Refused) != 1 || set.Refused[0].Code != CodeInvalidGrant {
			t.Errorf("%s: %+v, want a refusal", fields, set)
		}
	}
	if _, err := Clean(Mount{Source: "a", Target: "t", FileMode: 0o400}); err == nil {
		t.Error("a directory of the claim has a file mode")
	}
}
