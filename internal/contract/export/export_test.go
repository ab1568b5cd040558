package export_test

import (
	"io"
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
