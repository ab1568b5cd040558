package export

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// OptionsHeader is the HTTP header with the [Options] of a request, encoded like the query of a URL. The generated
// Python clients cannot send a query through the proxy.
const OptionsHeader = "X-Mount-Export-Options"

// Format is what a request reads, and the path of its URL.
type Format string

// The formats. The first three have one line of JSON for each item.
const (
	Checkpoints Format = "checkpoints" // those that a workspace keeps, oldest first, each a [Checkpoint]
	Directory   Format = "directory"   // the entries of Options.Path, sorted by name
	Diff        Format = "diff"
	Archive     Format = "archive" // a tar of all files in Options.Path
	File        Format = "file"    // the content of Options.Path
	Patch       Format = "patch"
	Promotion   Format = "promotion" // one line with the [Overwritten] of a workspace's last rewind request
	Tar         Format = "tar"
	TarWithGit  Format = "tar-with-git"
)

// The names of the options.
const (
	optionCheckpoint = "checkpoint"
	optionSince      = "since"
	optionSinceOf    = "sinceWorkspace"
	optionPath       = "path"
	optionIgnored    = "ignored"
)

// maxPath is PATH_MAX.
const maxPath = 4096

// optionsOf returns the names of the options that a format takes.
func optionsOf(format Format) (names []string, isKnown bool) {
	switch format {
	case Checkpoints, Promotion:
		return nil, true
	case Directory, File:
		return []string{optionCheckpoint, optionPath}, true
	case Archive:
		return []string{optionCheckpoint, optionPath, optionIgnored}, true
	case Diff, Patch:
		return []string{optionCheckpoint, optionSince, optionSinceOf, optionIgnored}, true
	case Tar, TarWithGit:
		return []string{optionCheckpoint, optionSince, optionSinceOf}, true
	}
	return nil, false
}

// Options select the content of a response.
type Options struct {
	// Checkpoint is what to read, or nil for the newest. Only a workspace has checkpoints.
	Checkpoint *Selector
	// Since is what to compare it with. nil means the state that a fork has started from, and otherwise the commit, the
	// image or the empty directory beneath all changes.
	Since *Selector
	// SinceWorkspace, unless it is "", is the workspace that has Since: a fork's parent, or another fork of that parent.
	SinceWorkspace string
	// Path is relative to the mount.
	Path string
	// Ignored includes what Git ignores. A diff then also includes .git.
	Ignored bool
}

// Selector names a checkpoint, as "NUMBER" or "NUMBER@DIGEST".
type Selector struct {
	// Number is 0 for what the workspace has started from, which includes its base snapshot and all that a fork inherits.
	Number int64
	// Digest, unless it is "", must be that of the checkpoint.
	Digest string
}

// String returns the selector as it is sent.
func (s Selector) String() string {
	if s.Digest == "" {
		return fmt.Sprint(s.Number)
	}
	return fmt.Sprint(s.Number, "@", s.Digest)
}

// Encode returns the value of the OptionsHeader.
func (o Options) Encode() string {
	values := url.Values{}
	if o.Checkpoint != nil {
		values.Set(optionCheckpoint, o.Checkpoint.String())
	}
	if o.Since != nil {
		values.Set(optionSince, o.Since.String())
	}
	if o.SinceWorkspace != "" {
		values.Set(optionSinceOf, o.SinceWorkspace)
	}
	if o.Path != "" {
		values.Set(optionPath, o.Path)
	}
	if o.Ignored {
		values.Set(optionIgnored, "true")
	}
	return values.Encode()
}

// ParseOptions decodes the value of the OptionsHeader. An option that the format does not take is an error, because the
// client would mistake the response for what it has asked for.
func ParseOptions(format Format, header string) (Options, error) {
	names, isKnown := optionsOf(format)
	if !isKnown {
		return Options{}, fmt.Errorf("the format %.40q is unknown", format)
	}
	values, err := url.ParseQuery(header)
	if err != nil {
		return Options{}, fmt.Errorf("decoding the options: %w", err)
	}
	var o Options
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if !slices.Contains(names, name) {
			return Options{}, fmt.Errorf("the format %s has no option %.40q", format, name)
		}
		if len(values[name]) > 1 {
			return Options{}, fmt.Errorf("the option %s is repeated", name)
		}
		if err := o.set(name, values.Get(name)); err != nil {
			return Options{}, fmt.Errorf("the option %s is invalid: %w", name, err)
		}
	}
	hasCheckpoint := o.Since != nil && o.Since.Number > 0
	if o.SinceWorkspace != "" && !hasCheckpoint {
		return Options{}, errors.New("another workspace can be compared only at one of its checkpoints")
	}
	return o, nil
}

func (o *Options) set(name, value string) (err error) {
	switch name {
	case optionCheckpoint:
		o.Checkpoint, err = parseSelector(value)
	case optionSince:
		o.Since, err = parseSelector(value)
	case optionSinceOf:
		o.SinceWorkspace = value
	case optionIgnored:
		if value != "true" {
			return errors.New(`its only value is "true"`)
		}
		o.Ignored = true
	case optionPath:
		if len(value) > maxPath {
			return fmt.Errorf("it has more than %d bytes", maxPath)
		}
		o.Path = value
	}
	return err
}

func parseSelector(text string) (*Selector, error) {
	digits, digest, hasDigest := strings.Cut(text, "@")
	number, err := strconv.ParseInt(digits, 10, 64)
	if err != nil || number < 0 {
		return nil, fmt.Errorf("%.40q is not the number of a checkpoint", digits)
	}
	if hasDigest && digest == "" {
		return nil, errors.New("its digest is empty")
	}
	if hasDigest && number == 0 {
		return nil, errors.New("the base has no digest")
	}
	return &Selector{Number: number, Digest: digest}, nil
}
