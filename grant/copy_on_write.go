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

// ParseSize parses a whole number with the suffix Mi, Gi, Ti, M, G or T, as in Kubernetes quantities.
// It returns bytes, rounded up to a multiple of 1 MiB, from [MinSize] to [MaxSize].
func ParseSize(text string) (int64, error) {
	const mebibyte = 1 << 20
	units := map[string]int64{"Mi": mebibyte, "Gi": 1 << 30, "Ti": 1 << 40, "M": 1e6, "G": 1e9, "T": 1e12}
	suffix := strings.TrimLeft(text, "0123456789")
	n, err := strconv.ParseInt(strings.TrimSuffix(text, suffix), 10, 64)
	unit := units[suffix]
	isWellFormed := err == nil && unit != 0
	if !isWellFormed || n > MaxSize/unit || n*unit < MinSize {
		return 0, errors.New("want a whole number with the unit Mi, Gi, Ti, M, G or T, from 16Mi to 4Ti, such as 500Mi or 10Gi")
	}
	return (n*unit + mebibyte - 1) / mebibyte * mebibyte, nil
}

// FormatSize formats bytes with the largest binary suffix that divides them, such as "1536Mi".
func FormatSize(bytes int64) string {
	units := []string{"", "Ki", "Mi", "Gi", "Ti"}
	i := 0
	for i < len(units)-1 && bytes > 0 && bytes%1024 == 0 {
		bytes /= 1024
		i++
	}
	return fmt.Sprint(bytes, units[i])
}

// cleanCopyOnWrite validates the fields that only the mode CopyOnWrite has, and sets them in m.
func (e entry) cleanCopyOnWrite(m *Mount) (problem string) {
	info, _ := m.Kind.Info()
	size := trimSpace(e.text["size"])
	snapshot := trimSpace(e.text["snapshot"])
	switch {
	case m.Mode != CopyOnWrite && size != "":
		return `size requires the mode "cow"`
	case m.Mode != CopyOnWrite && snapshot != "":
		return `snapshot requires the mode "cow"`
	case m.Mode != CopyOnWrite && m.Kind == KindEmpty:
		return `the kind empty requires the mode "cow"`
	case m.Mode != CopyOnWrite:
		return ""
	case !info.CopyOnWrite:
		return fmt.Sprintf(`the mode "cow" needs a source that does not change while it is mounted, and one of the kind %q can: `+
			"use the kind git, image, sharedFolder or empty", m.Kind.Name())
	}
	bytes, sizeErr := ParseSize(cmp.Or(size, FormatSize(DefaultSize)))
	_, refErr := ParseObjectRef(snapshot)
	switch {
	case sizeErr != nil:
		return describeField("size", size) + ": " + sizeErr.Error()
	case snapshot != "" && !info.Snapshots:
		return fmt.Sprintf("the kind %s has no snapshots, because nothing identifies its content: use the kind git, image or empty", m.Kind)
	case snapshot != "" && refErr != nil:
		return describeField("snapshot", snapshot) + ": " + refErr.Error()
	}
	m.Size, m.Snapshot = bytes, snapshot
	return ""
}

// cleanHistory validates the branch and the depth, and sets them in m, which must have its other fields.
func (e entry) cleanHistory(m *Mount) (problem string) {
	branch := trimSpace(e.text["branch"])
	depth, err := strconv.ParseUint(cmp.Or(e.text["depth"], "0"), 10, 31)
	switch {
	case err != nil:
		return "depth is not a number of commits: write a whole number without quotes, or omit it for the whole history"
	case branch == "" && depth == 0:
		return ""
	case m.Kind != KindGit || m.Mode != CopyOnWrite:
		return `branch and depth require the kind git and the mode "cow"`
	case m.Snapshot != "":
		return "a copy of a snapshot gets its branches and its history: omit branch and depth"
	case len(branch) > maxBranchBytes || invalidBranch.MatchString(branch):
		return describeField("branch", branch) + " is not a valid name of a branch, such as main or fix/typo"
	}
	m.Branch, m.Depth = branch, int(depth)
	return ""
}

// DefaultSaveInterval is the default of Mount.SaveInterval. After a slow save, a node waits for up to five minutes instead.
const DefaultSaveInterval = time.Minute

func (m Mount) encodedSaveInterval() string {
	if m.SaveInterval == 0 {
		return ""
	}
	return m.SaveInterval.String()
}

func (m Mount) encodedMinRecord() string {
	if m.MinRecord == 0 {
		return ""
	}
	return strconv.FormatInt(m.MinRecord, 10)
}

// cleanWorkspace validates the fields of a workspace, and sets them in m, which must have its mode and snapshot.
func (e entry) cleanWorkspace(m *Mount) (problem string) {
	m.Workspace = e.text["workspace"]
	m.Takeover = e.text["takeover"]
	interval := e.text["save_interval"]
	m.SaveInterval, _ = time.ParseDuration(interval) // An invalid one is 0, and is refused below.
	minRecord := e.text["min_record"]
	m.MinRecord, _ = strconv.ParseInt(minRecord, 10, 64)
	if noneIsSet := cmp.Or(m.Workspace, m.Takeover, interval, minRecord) == ""; noneIsSet {
		return ""
	}
	ref, err := ParseObjectRef(m.Workspace)
	info, _ := m.Kind.Info()
	snapshotLacksDigest := strings.Count(m.Snapshot, "@") == 1
	switch {
	case err != nil || ref.Digest != "":
		return describeField("workspace", m.Workspace) + " is not NAME@ID of a Workspace"
	case m.Mode != CopyOnWrite || !info.Snapshots || snapshotLacksDigest:
		return `a workspace requires the mode "cow", the kind git, image or empty, and the digest of its snapshot if it has one`
	case interval != "" && m.SaveInterval < time.Second:
		return describeField("save_interval", interval) + " is not a duration of at least 1s, such as 5m"
	case m.Takeover != "" && !consistsOf(m.Takeover, 64, isName):
		return describeField("takeover", m.Takeover) + " names neither a copy nor damage"
	case minRecord != "" && m.MinRecord <= 0:
		return describeField("min_record", minRecord) + " is not a positive whole number"
	}
	return ""
}

// maxBranchBytes is NAME_MAX, less the suffix of git's lock files.
const maxBranchBytes = 250

// invalidBranch matches what `git check-ref-format --branch` refuses.
var invalidBranch = regexp.MustCompile(`[\x00-\x20\x7f~^:?*[\\]|\.\.|@\{|//|^[-/]|[./]$|(^|/)\.|\.lock(/|$)|^(HEAD|@)$`)
