package grant

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
)

// Encode returns the grant annotation for a set: the cleaned mounts, sorted by target, and their
// hash.
//
// The error is a [*Refusal] for the first invalid mount (its Key is the target, or "#<index>"), or
// for the whole set if it exceeds MaxEntries or MaxAnnotationBytes.
func Encode(mounts []Mount) (string, error) {
	entries := make([]entry, len(mounts))
	for i, m := range mounts {
		entries[i] = entryOf(m)
	}
	set := cleanSet(entries)
	if len(set.Refused) > 0 {
		return "", &set.Refused[0]
	}
	items := make([][]byte, len(set.Mounts))
	for i, m := range set.Mounts {
		items[i] = encodeMount(m)
	}
	return encodeSet(Hash(set.Mounts), items)
}

// encodeSet builds an annotation from encoded entries. It fails if Decode would refuse it as too
// large.
func encodeSet(hash string, items [][]byte) (string, error) {
	if len(items) > MaxEntries {
		message := fmt.Sprintf("the set has more than %d mounts: grant fewer", MaxEntries)
		return "", &Refusal{Key: WholeSet, Code: CodeTooManyMounts, Message: message}
	}
	b := fmt.Appendf(nil, `{"hash":%s,"mounts":[%s]}`, canonical(hash), bytes.Join(items, []byte(",")))
	if len(b) > MaxAnnotationBytes {
		message := fmt.Sprintf("the annotation would be larger than %d bytes: grant fewer mounts, or shorter sources", MaxAnnotationBytes)
		return "", &Refusal{Key: WholeSet, Code: CodeInvalidGrant, Message: message}
	}
	return string(b), nil
}

// Hash returns the hash of a set of cleaned mounts, as 16 lower-case hex digits. It does not depend
// on the order of the mounts, and does not cover UID, Kind, Request, Missing and SecretVersion. Of several
// mounts with the same target, only the first counts.
func Hash(mounts []Mount) string {
	sorted := slices.Clone(mounts)
	slices.SortStableFunc(sorted, byTarget)
	sorted = slices.CompactFunc(sorted, func(a, b Mount) bool { return a.Target == b.Target })
	objects := make([]object, len(sorted))
	for i, m := range sorted {
		objects[i] = m.hashedMembers()
	}
	sum := sha256.Sum256(canonical(objects))
	return hex.EncodeToString(sum[:8])
}

// hashedMembers returns the members of an entry that Hash covers. The first six are those of Datalayer's format. The
// others count only if they are set, so that a set without them has the same hash in Datalayer's implementation.
func (m Mount) hashedMembers() object {
	members := object{
		"allow_exec": m.AllowExec, "mode": m.Mode, "revision": m.Revision, "secret": m.Secret, "source": m.Source, "target": m.Target,
	}
	if m.Size != 0 {
		members["size"] = FormatSize(m.Size)
	}
	return members.withOptional(object{
		"owner": m.Owner, "file_mode": m.encodedFileMode(), "user": m.User, "snapshot": m.Snapshot, "branch": m.Branch, "depth": m.Depth,
		"workspace": m.Workspace, "save_interval": m.encodedSaveInterval(), "takeover": m.Takeover, "min_record": m.encodedMinRecord(),
		"lfs": m.encodedLFS(),
	})
}

// encodeMount returns the entry of one mount.
func encodeMount(m Mount) []byte { return canonical(m.members()) }

func (m Mount) members() object {
	members := m.hashedMembers()
	members["kind"], members["uid"] = m.Kind, m.UID
	return members.withOptional(object{
		"revision": m.Revision, "secret": m.Secret, "secret_version": m.SecretVersion, "request": m.Request, "missing": m.Missing,
	})
}
