package secret

import "strings"

// CopyPrefix, followed by a Pod's UID, starts the names of the Secrets that the MountBinding controller
// copies for that Pod.
const CopyPrefix = "copy-"

// CopyName returns the name of a Pod's copy of the Secret original.
func CopyName(podUID, original string) string { return CopyPrefix + podUID + "-" + original }

// OriginalName is the inverse of CopyName. It returns name and false if name is not that of a copy.
func OriginalName(podUID, name string) (original string, isCopy bool) {
	return strings.CutPrefix(name, CopyName(podUID, ""))
}
