package worktree

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/go-git/go-git/v5/plumbing/format/config"

	"github.com/datalayer/node-mounts/internal/store/layer"
)

// readSettings applies core.autocrlf, and reports the other settings that change what Git adds.
func (t *Tree) readSettings(ctx context.Context, r *repository) error {
	for _, name := range []string{"config", "config.worktree"} {
		if err := t.readSettingsFile(ctx, r, name); err != nil {
			return err
		}
	}
	return nil
}

func (t *Tree) readSettingsFile(ctx context.Context, r *repository, name string) error {
	settings, err := decodeSettings(ctx, r, name)
	if _, isUnusable := errors.AsType[unusableError](err); isUnusable || errors.Is(err, layer.ErrDamaged) {
		t.report("the settings in .git/" + name + " were not applied, because they are damaged or too large")
		return nil
	}
	if settings == nil {
		return err
	}
	if settings.HasSection("include") || settings.HasSection("includeIf") {
		t.report("the files that .git/" + name + " includes were not read")
	}
	core := settings.Section("core").Options
	isFalse := func(key string) bool {
		return slices.Contains([]string{"false", "no", "off", "0"}, strings.ToLower(core.Get(key)))
	}
	if core.Has("autocrlf") {
		r.autoCRLF = !isFalse("autocrlf")
	}
	for _, setting := range []struct {
		key       string
		isDefault bool
	}{
		{"fileMode", !isFalse("fileMode")},
		{"symlinks", !isFalse("symlinks")},
		{"ignoreCase", isFalse("ignoreCase")},
		{"excludesFile", false},
		{"attributesFile", false},
		{"worktree", false},
	} {
		if core.Has(setting.key) && !setting.isDefault {
			t.report("the setting core." + setting.key + " in .git/" + name + " was not applied")
		}
	}
	return nil
}

// decodeSettings returns nil if the file does not exist.
func decodeSettings(ctx context.Context, r *repository, name string) (*config.Config, error) {
	const maxBytes = 128 << 10 // the decoder's time is quadratic in the number of sections
	file, err := r.file(ctx, name)
	if file == nil {
		return nil, err
	}
	if file.Size > maxBytes {
		return nil, unusableError("is too large")
	}
	content, err := readFile(ctx, file)
	if err != nil {
		return nil, err
	}
	settings := config.New()
	if err := config.NewDecoder(bytes.NewReader(content)).Decode(settings); err != nil {
		return nil, unusableError("is damaged")
	}
	return settings, nil
}
