package export_test

import (
	"io"
	"reflect"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/contract/export"
)

func TestEveryTruncationOfAResponseIsAnError(t *testing.T) {
	const response = "\x00\x00\x00\x02ab" + "\x00\x00\x00\x00" + "\x00\x00\x00\x01c" + "\xff\xff\xff\xff" + `{"message":"a warning"}`
	var content strings.Builder
	if result, err := export.Copy(&content, strings.NewReader(response)); content.String() != "abc" || result.Message != "a warning" || err != nil {
		t.Errorf("the content is %q, and the result %+v, %v", &content, result, err)
	}
	for length := range len(response) {
		if _, err := export.Copy(io.Discard, strings.NewReader(response[:length])); err == nil {
			t.Errorf("%d bytes were accepted", length)
		}
	}
}

func TestOptionsArriveAsTheyWereSent(t *testing.T) {
	for format, sent := range map[export.Format]export.Options{
		export.Checkpoints: {},
		export.File:        {Checkpoint: &export.Selector{}, Path: "a b&c=d;+%\n/\xff"},
		export.Patch:       {Checkpoint: &export.Selector{Number: 12, Digest: "sha256:ab"}, Since: &export.Selector{Number: 3}, Ignored: true},
	} {
		if got, err := export.ParseOptions(format, sent.Encode()); !reflect.DeepEqual(got, sent) || err != nil {
			t.Errorf("%s: %q arrives as %q, %v", format, sent.Encode(), got.Encode(), err)
		}
	}
}

func TestOptionsThatWouldBeMisunderstoodAreRefused(t *testing.T) {
	for _, c := range []struct {
		format        export.Format
		options, want string
	}{
		{"zip", "", "is unknown"},
		{export.File, "since=3", "no option"},
		{export.Diff, "path=src", "no option"},
		{export.Diff, "recovered=abc", "no option"},
		{export.Diff, "since=3&since=4", "is repeated"},
		{export.Diff, "since=", "not the number"},
		{export.Diff, "checkpoint=-1", "not the number"},
		{export.Diff, "checkpoint=3@", "digest is empty"},
		{export.Diff, "checkpoint=0@sha256:ab", "has no digest"},
		{export.Diff, "ignored=false", "only value"},
		{export.File, "path=%zz", "decoding"},
		{export.File, "path=" + strings.Repeat("a", 4097), "more than 4096"},
	} {
		if _, err := export.ParseOptions(c.format, c.options); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s with %.40q: the error is %v, want %q", c.format, c.options, err, c.want)
		}
	}
}
