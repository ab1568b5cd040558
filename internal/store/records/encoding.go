package records

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// maxFile limits the bytes of a record's file.
const maxFile = 32 << 20

var errTooLarge = errors.New("the record is too large")

// encode returns the content of a record's file. That has two equal halves, so that damage to one loses nothing. Each is
// a line of JSON, and a line with its digest.
func encode(r Record) ([]byte, error) {
	var line bytes.Buffer
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false) // or a note could take six times its length
	if err := encoder.Encode(r); err != nil {
		return nil, err
	}
	body := bytes.TrimSuffix(line.Bytes(), []byte("\n"))
	content := bytes.Repeat(withChecksum(body), 2)
	if len(content) > maxFile {
		return nil, errTooLarge
	}
	return content, nil
}

func withChecksum(body []byte) []byte {
	return fmt.Appendf(nil, "%s\n\"sha256:%x\"\n", body, sha256.Sum256(body))
}

// decode returns the record in a file, which is named after number. Errors: ErrDamaged, ErrNewer.
func decode(content []byte, number int64) (Record, error) {
	body, isIntact := intactBody(content)
	if !isIntact {
		return Record{}, fmt.Errorf("%w: %s does not match its checksum", ErrDamaged, recordName(number))
	}
	return decodeBody(body, number)
}

// intactBody returns the JSON of a half that matches its checksum.
func intactBody(content []byte) (_ []byte, exists bool) {
	// The first half is found by its own end, so it also serves if the file is truncated.
	for _, half := range [][]byte{content, content[len(content)/2:]} {
		body, _, _ := bytes.Cut(half, []byte("\n"))
		if bytes.HasPrefix(half, withChecksum(body)) {
			return body, true
		}
	}
	return nil, false
}

func decodeBody(body []byte, number int64) (Record, error) {
	// Each element of a list takes up to a few hundred bytes of memory, however short its text is.
	const maxElements = 1 << 19
	if bytes.Count(body, []byte(",")) > maxElements {
		return Record{}, fmt.Errorf("%w: %s has too many elements", ErrDamaged, recordName(number))
	}
	var r Record
	err := json.Unmarshal(body, &r)
	if r.Format != 0 { // Unmarshal sets it even if another field has a new type
		return Record{}, ErrNewer
	}
	hasInvalidPack := slices.ContainsFunc(r.AllPacks(), isInvalid)
	if err != nil || r.Number != number || hasInvalidPack || r.namesInvalidDirectory() {
		return Record{}, fmt.Errorf("%w: %s is not a valid record", ErrDamaged, recordName(number))
	}
	return r, nil
}

// isInvalid keeps a hostile record from naming a file of another directory.
func isInvalid(p pack.Pack) bool {
	const maxSize = 1 << 40 // so that no sum overflows
	hasValidSize := p.Size >= 0 && p.Size <= maxSize
	hasValidCount := p.Chunks >= 0 && p.Chunks <= p.Size
	return !packName.MatchString(p.Name) || !hasValidSize || !hasValidCount
}

// optionalID matches the ID of a directory, and the empty string.
var optionalID = regexp.MustCompile(`\A[a-z0-9-]{0,64}\z`)

// namesInvalidDirectory keeps a hostile record from naming a directory of another namespace.
func (r Record) namesInvalidDirectory() bool {
	ids := slices.AppendSeq([]string{r.Object.Parent.ID, r.Object.Origin.Fork.ID, r.Rewind.Fork.ID}, maps.Keys(r.Forks()))
	return slices.ContainsFunc(ids, func(id string) bool { return !optionalID.MatchString(id) })
}
