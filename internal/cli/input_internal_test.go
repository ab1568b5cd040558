package cli

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAnInputIsReadWholeOrNotAtAll(t *testing.T) {
	most := strings.Repeat("x", maxCredentialBytes)
	file := filepath.Join(t.TempDir(), "input")
	for text, fits := range map[string]bool{"": true, most: true, most + "x": false} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		for name, stdin := range map[string]string{"-": text, file: "something else"} {
			got, err := readCredential(strings.NewReader(stdin), name)
			if (err == nil) != fits || err == nil && string(got) != text {
				t.Errorf("%d bytes by %s: %d, %v", len(text), name, len(got), err)
			}
		}
	}
	_, err := readCredential(nil, file+".not")
	if !errors.Is(err, os.ErrNotExist) || hintOf(err, programName) != "pass a readable file" {
		t.Errorf("a file that is not there: %v", err)
	}
}
