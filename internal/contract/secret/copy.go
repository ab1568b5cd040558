package secret

import "strings"

// CopyPrefix, followed by a Pod's UID, starts the names of the Secrets that the MountBinding controller
// copies for that Pod.
const CopyPrefix = "copy-"

// CopyName returns the name of a Pod's copy of the Secret original.
func CopyName(podUID, original string) string { return CopyPrefix + podUID + "-" + original }

// Copy identifies one of a Pod's copies.
type Copy struct {
	Original string
	// OwnerID is that of the owner whom the original must name, or "" if it need name none. It contains no dash.
	OwnerID string
}

// Name returns the name of the copy. No Secret's name starts with a dash, so two copies never get the same name.
func (c Copy) Name(podUID string) string {
	if c.OwnerID == "" {
		return CopyName(podUID, c.Original)
	}
	return CopyName(podUID, "-"+c.OwnerID+"-"+c.Original)
}

// ParseCopy extracts the original name and the owner from the name of a Secret's copy. Any other name is returned as
// the original, with isCopy false.
func ParseCopy(podUID, name string) (c Copy, isCopy bool) {
	c.Original, isCopy = strings.CutPrefix(name, CopyName(podUID, ""))
	if rest, hasOwner := strings.CutPrefix(c.Original, "-"); isCopy && hasOwner {
		c.OwnerID, c.Original, _ = strings.Cut(rest, "-")
	}
	return c, isCopy
}
