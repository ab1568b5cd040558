// Package export is the protocol with which clients read snapshots and workspaces. docs/design/store.md#exports gives
// the reasons for this design.
//
// A client creates a MountExport, and waits for status.service. Through the API server's proxy for that Service, it
// sends GET /FORMAT with the [Header] and the [OptionsHeader]. The response is an error of the API, or frames: a
// big-endian int32, and as many bytes of content. A frame may be empty. The size [EndOfContent] is followed by the
// [Result] as JSON.
package export

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// Header is the HTTP header with "NAMESPACE/UID/TOKEN" of the MountExport.
const Header = "X-Mount-Export"

// EndOfContent takes the place of a frame's size after the last frame.
const EndOfContent = -1

// Result ends a response. The content is complete only if it has no Reason.
type Result struct {
	Reason  string `json:"reason,omitempty"`
	Message string `json:"message,omitempty"` // without a Reason, a warning for people
	// IgnoredPaths are the topmost paths of what a diff, a patch or an archive has left out. They need not be UTF-8.
	IgnoredPaths [][]byte `json:"ignoredPaths,omitempty"`
	// Incomplete is set if the content may differ from what Git would give. It is the part of Message that says why.
	Incomplete string `json:"incomplete,omitempty"`
	// Upstream is set if a diff or a patch may include the changes of other commits, as after `git pull`. It is the part
	// of Message that names the directory.
	Upstream string `json:"upstream,omitempty"`
}

// Checkpoint is a line of the format [Checkpoints].
type Checkpoint struct {
	v1alpha1.Checkpoint
	Note string `json:"note,omitempty"`
	// Automatic is true if only a periodic save asked for it.
	Automatic bool `json:"automatic,omitempty"`
	// Pinned is true if a user has pinned it. Forks counts the forks for which it is kept.
	Pinned bool `json:"pinned,omitempty"`
	Forks  int  `json:"forks,omitempty"`
}

// Overwritten is the line of the format [Promotion]. It names the first few of the paths that a Workspace's status.rewind
// only counts.
type Overwritten struct {
	// Request is the number of the request, which may be a later one than the client's.
	Request int64    `json:"request"`
	Changed []string `json:"changed,omitempty"`
	Ignored []string `json:"ignored,omitempty"`
	// Message is set if the changes have refused the promotion. It replaces the message in the status.
	Message string `json:"message,omitempty"`
}

// Name returns the name of the MountExport for a token.
func Name(token string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(token))) }

// Copy writes the content of a response to w, and returns the result that ends it.
func Copy(w io.Writer, response io.Reader) (result Result, err error) {
	if err := copyFrames(w, response); err != nil {
		return result, fmt.Errorf("the transfer is incomplete: %w", err)
	}
	if err := json.NewDecoder(response).Decode(&result); err != nil {
		return result, fmt.Errorf("the transfer is incomplete: %w", err)
	}
	return result, nil
}

func copyFrames(w io.Writer, response io.Reader) error {
	for {
		var size int32
		if err := binary.Read(response, binary.BigEndian, &size); err != nil {
			return err
		}
		if size <= EndOfContent {
			return nil
		}
		if _, err := io.CopyN(w, response, int64(size)); err != nil {
			return err
		}
	}
}
