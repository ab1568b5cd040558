package csi

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
)

func TestTheDriverStartsWithACorruptStateFile(t *testing.T) {
	for _, text := range []string{"", `{"a":{"id":"a"},"b`, "null"} {
		file := filepath.Join(t.TempDir(), "volumes.json")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		d, err := New(Options{File: file, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Errorf("%q: %v", text, err)
			continue
		}
		if err := d.volumes.put(volume{ID: "new"}); err != nil || len(d.volumes.all()) != 1 {
			t.Errorf("%q: %v, and it has %v", text, err, d.volumes.all())
		}
	}
}
