package grant

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Sizes of a mount with the mode [CopyOnWrite], in bytes.
const (
	DefaultSize = 4 << 30
	MinSize     = 16 << 20 // a smaller ext4 filesystem is mostly journal
	MaxSize     = 4 << 40
)

// resetLayout has a fixed width, so that later times compare as greater strings.
const resetLayout = "2006-01-02T15:04:05.000Z"

// ParseSize parses a whole number with the suffix Mi, Gi, Ti, M, G or T, as in Kubernetes quantities.
// It returns bytes, rounded up to a multiple of 1 MiB, from [MinSize] to [MaxSize].
func ParseSize(text string) (int64, error) {
	const mebibyte = 1 << 20
	units := map[string]int64{"Mi": mebibyte, "Gi": 1 << 30, "Ti": 1 << 40, "M": 1e6, "G": 1e9, "T": 1e12}
	suffix := strings.TrimLeft(text, "0123456789")
	n, err := strconv.ParseInt(strings.TrimSuffix(text, suffix), 10, 64)
	unit := units[suffix]
	if err != nil || unit == 0 || n > MaxSize/unit || n*unit < MinSize {
		return 0, errors.New("want a whole number with a unit, from 16Mi to 4Ti, such as 500Mi or 10Gi")
	}
	return (n*unit + mebibyte - 1) / mebibyte * mebibyte, nil
}

// FormatSize formats bytes with the largest binary suffix that divides them, such as "1536Mi".
func FormatSize(bytes int64) string {
	units := []string{"", "Ki", "Mi", "Gi", "Ti"}
	i := 0
	for ; i < len(units)-1 && bytes > 0 && bytes%1024 == 0; i++ {
		bytes /= 1024
	}
	return fmt.Sprint(bytes, units[i])
}

// Reset returns m with ResetAt advanced to now, or just beyond its current value if that is not earlier.
// Granting the result discards the mount's changes.
func (m Mount) Reset(now time.Time) Mount {
	if last, err := time.Parse(time.RFC3339, m.ResetAt); err == nil && now.Sub(last) < time.Millisecond {
		now = last.Add(time.Millisecond)
	}
	m.ResetAt = now.UTC().Format(resetLayout)
	return m
}

// cleanCopyOnWrite validates the fields that only the mode CopyOnWrite has, and sets them in m.
func (e entry) cleanCopyOnWrite(m *Mount, info KindInfo) (problem string) {
	for _, f := range []struct {
		name string
		field
	}{{"size", e.size}, {"snapshot", e.snapshot}, {"reset_at", e.resetAt}} {
		switch {
		case f.fault != "":
			return f.name + " " + f.fault
		case m.Mode != CopyOnWrite && trimSpace(f.text) != "":
			return f.name + ` requires the mode "cow"`
		}
	}
	switch {
	case m.Mode != CopyOnWrite && info.Kind == KindEmpty:
		return `the kind empty requires the mode "cow"`
	case m.Mode != CopyOnWrite:
		return ""
	case !info.CopyOnWrite:
		return fmt.Sprintf(`the mode "cow" needs a source that does not change while it is mounted, and one of the kind %q can: `+
			"use the kind git, image, shared-folder or empty", info.Kind)
	}
	m.Size, problem = e.cleanSize()
	if problem != "" {
		return problem
	}
	m.Snapshot, problem = e.cleanSnapshot(info)
	if problem != "" {
		return problem
	}
	m.ResetAt, problem = e.cleanResetAt()
	return problem
}

// cleanHistory validates the branch and the depth, and sets them in m, which must have its other fields.
func (e entry) cleanHistory(m *Mount) (problem string) {
	branch := trimSpace(e.branch.text)
	depth, err := strconv.ParseUint(cmp.Or(e.depth.text, "0"), 10, 31)
	switch {
	case e.branch.fault != "":
		return "branch " + e.branch.fault
	case e.depth.fault != "":
		return "depth " + e.depth.fault
	case err != nil:
		return "depth is not a number of commits: write a whole number without quotes, or omit it for the whole history"
	case branch == "" && depth == 0:
		return ""
	case m.Kind != KindGit || m.Mode != CopyOnWrite:
		return `branch and depth require the kind git and the mode "cow"`
	case m.Snapshot != "":
		return "a fork has the branches and the history of its snapshot: omit branch and depth"
	case len(branch) > maxBranchBytes || invalidBranch.MatchString(branch):
		return describeField("branch", branch) + " is not a valid name of a branch, such as main or fix/typo"
	}
	m.Branch, m.Depth = branch, int(depth)
	return ""
}

// maxBranchBytes is NAME_MAX, less the suffix of git's lock files.
const maxBranchBytes = 250

// invalidBranch matches what `git check-ref-format --branch` refuses.
var invalidBranch = regexp.MustCompile(`[\x00-\x20\x7f~^:?*[\\]|\.\.|@\{|//|^[-/]|[./]$|(^|/)\.|\.lock(/|$)|^(HEAD|@)$`)

func (e entry) cleanSize() (int64, string) {
	text := trimSpace(e.size.text)
	if text == "" {
		return DefaultSize, ""
	}
	size, err := ParseSize(text)
	if err != nil {
		return 0, describeField("size", text) + ": " + err.Error()
	}
	return size, ""
}

func (e entry) cleanSnapshot(info KindInfo) (string, string) {
	text := trimSpace(e.snapshot.text)
	if text == "" {
		return "", ""
	}
	if !info.Snapshots {
		return "", fmt.Sprintf("the kind %s has no snapshots, because nothing identifies its content: use the kind git, image or empty", info.Kind)
	}
	if _, err := ParseSnapshotRef(text); err != nil {
		return "", describeField("snapshot", text) + ": " + err.Error()
	}
	return text, ""
}

func (e entry) cleanResetAt() (string, string) {
	text := trimSpace(e.resetAt.text)
	if text == "" {
		return "", ""
	}
	at, err := time.Parse(time.RFC3339, text)
	if year := at.UTC().Year(); err != nil || year < 1970 || year > 9998 {
		return "", describeField("reset_at", text) + " is not a time in the format of RFC 3339, such as 2026-01-31T09:30:00Z"
	}
	return at.UTC().Format(resetLayout), ""
}
