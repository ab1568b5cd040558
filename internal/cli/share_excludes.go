package cli

import (
	"bytes"
	"fmt"
	"regexp"

	"github.com/datalayer/node-mounts/internal/bridge/share"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/usertext"
)

var lineEnd = regexp.MustCompile(`\r\n?|\n`)

// exclude hides the paths that --sandbox-only, --exclude-from and --exclude select.
func (s *shareOptions) exclude(folder *share.Folder) error {
	if err := folder.SandboxOnly(s.sandboxOnly); err != nil {
		return cmdline.Usage(fmt.Errorf("--sandbox-only: %w", err), "use a name such as node_modules, or a path such as web/dist")
	}
	if len(s.files)+len(s.patterns) == 0 {
		return nil
	}
	var exclusions []share.Exclusion
	for _, file := range s.files {
		text, err := usertext.ReadFile(file)
		if err != nil {
			return fmt.Errorf("--exclude-from: %w", err)
		}
		if len(bytes.TrimSpace(text)) == 0 { // as a failed command leaves it
			return cmdline.Usage(fmt.Errorf("--exclude-from: %s is empty", file), "to hide nothing, omit the flag or put a # comment into the file")
		}
		for i, line := range lineEnd.Split(string(text), -1) {
			exclusions = append(exclusions, share.Exclusion{Text: line, Source: fmt.Sprintf("%s, line %d", file, i+1), InFile: true})
		}
	}
	for _, pattern := range s.patterns {
		lines := lineEnd.Split(pattern, -1) // as from --exclude "$(cat FILE)"
		for _, line := range lines {
			exclusions = append(exclusions, share.Exclusion{Text: line, Source: "--exclude", InFile: len(lines) > 1})
		}
	}
	if err := folder.Hide(exclusions); err != nil {
		return cmdline.Usage(err, "give a path in the folder, or a .gitignore pattern. To match an unusual character, put it in brackets, as in a[,]b")
	}
	return nil
}
