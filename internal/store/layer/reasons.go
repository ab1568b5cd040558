package layer

import (
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// The reasons for omissions. A save reports only the first three.
const (
	PathTooLong  Reason = format.PathTooLong
	Device       Reason = "it is a device"
	Corrupt      Reason = "the node's filesystem cannot read it"
	Unreadable   Reason = "the owner cannot read an entry of this directory"
	HiddenSource Reason = "its files come from a directory that the owner cannot read"
	SpecialFile  Reason = "it is a FIFO or a socket"
	UnsafeName   Reason = "its name is not safe on every system"
	UnsafeLink   Reason = "it is a symlink that may lead outside"
	GitDirectory Reason = "Git runs the hooks and settings in .git"
	GitFile      Reason = "Git could take it for the HEAD, the settings or a hook of a repository"
	TooSparse    Reason = "its holes are too large"
	Damaged      Reason = format.Damaged
	Refused      Reason = "the filesystem has refused to create it"
)
