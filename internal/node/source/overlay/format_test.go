package overlay

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

func TestAFormattedImageIsAValidFilesystemOfItsOwnSize(t *testing.T) {
	t.Parallel()
	var f formatter
	for _, c := range []struct {
		size   int64
		blocks string
	}{{grant.MinSize, "/4096 blocks"}, {grant.MinSize, "/4096 blocks"}, {grant.DefaultSize, "/1048576 blocks"}} {
		image := filepath.Join(t.TempDir(), imageFile)
		if err := os.WriteFile(image, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Truncate(image, c.size); err != nil {
			t.Fatal(err)
		}
		if err := f.format(t.Context(), image, c.size); err != nil {
			t.Fatal(err)
		}
		out, err := exec.CommandContext(t.Context(), "/sbin/e2fsck", "-f", "-n", image).CombinedOutput()
		if err != nil || !strings.Contains(string(out), c.blocks) {
			t.Errorf("e2fsck of %d bytes: %v: %s", c.size, err, out)
		}
	}
}
