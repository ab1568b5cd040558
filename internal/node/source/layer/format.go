package layer

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/datalayer/node-mounts/grant"
)

// An archive is an OCI image layer (layer.md in the OCI image specification): a tar file in the PAX
// format, in depth-first order, that starts with a global header and the root. Only a sparse file
// (typeSparse) makes it one that other programs cannot unpack.
const (
	formatVersion = 2
	// recordManifest has the manifest as JSON. It is the one keyword that every tar program ignores
	// without a warning.
	recordManifest = "comment"

	rootName       = "./"
	whiteoutPrefix = ".wh."
	opaqueMarker   = ".wh..wh..opq"

	// recordRole overrides what an entry's name means in OCI, which has no escape for such names.
	recordRole   = "NODEMOUNTS.role"
	roleLiteral  = "literal"  // a file of the tenant whose name starts with whiteoutPrefix
	roleWhiteout = "whiteout" // the whiteout of a file named ".wh..opq"
	roleOpaque   = "opaque"   // never recorded

	tarBlock = 512
	// maxHeader limits the bytes of all headers of one entry, which has at most two paths and maxXattrs.
	maxHeader = 32 << 10
)

type manifest struct {
	Version int        `json:"nodeMountsSnapshot"`
	Base    grant.Base `json:"base"`
	// Owner is the user and group that a fork replaces with its own.
	Owner grant.Owner `json:"owner"`
}

func manifestHeader(o WriteOptions) *tar.Header {
	encoded, _ := json.Marshal(manifest{Version: formatVersion, Base: o.Base, Owner: o.Owner}) // cannot fail for this type
	return &tar.Header{Typeflag: tar.TypeXGlobalHeader, PAXRecords: map[string]string{recordManifest: string(encoded)}}
}

// impliedRole returns what a name means in OCI.
func impliedRole(name string) string {
	switch {
	case name == opaqueMarker:
		return roleOpaque
	case strings.HasPrefix(name, whiteoutPrefix):
		return roleWhiteout
	}
	return roleLiteral
}

// ReadBase returns the base that an archive applies to. It reads only the first header. Errors:
// ErrDamaged, or that of r.
func ReadBase(r io.Reader) (grant.Base, error) {
	m, err := newArchive(r).readManifest()
	return m.Base, err
}

func damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// archive reads a hostile tar file.
type archive struct {
	source *source
	tar    *tar.Reader
}

// source is the input of a tar.Reader, which by itself accepts an archive that ends after any entry,
// and any number of extended headers.
type source struct {
	r       io.Reader
	allowed int64 // bytes that may still be read
	failure error // of r, as opposed to a fault of the archive
}

func (s *source) Read(p []byte) (int, error) {
	if s.allowed <= 0 {
		return 0, tar.ErrFieldTooLong
	}
	n, err := s.r.Read(p[:min(int64(len(p)), s.allowed)])
	s.allowed -= int64(n)
	switch {
	case err == nil:
	case !errors.Is(err, io.EOF):
		s.failure = err
	case n > 0:
		err = nil
	default:
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

func newArchive(r io.Reader) *archive {
	s := &source{r: r}
	return &archive{source: s, tar: tar.NewReader(s)}
}

// explain tells a failure of the storage from a fault of the archive.
func (a *archive) explain(err error) error {
	if a.source.failure != nil {
		return fileError("read the snapshot", a.source.failure)
	}
	return damaged("%v", err)
}

// next returns the next header, or nil after the end-of-archive marker.
func (a *archive) next() (*tar.Header, error) {
	a.source.allowed = maxHeader
	h, err := a.tar.Next()
	if errors.Is(err, io.EOF) {
		return nil, nil
	}
	if err != nil {
		return nil, a.explain(err)
	}
	a.source.allowed = h.Size
	return h, nil
}

func (a *archive) readManifest() (manifest, error) {
	h, err := a.next()
	if err != nil {
		return manifest{}, err
	}
	var m manifest
	if h == nil || h.Typeflag != tar.TypeXGlobalHeader || json.Unmarshal([]byte(h.PAXRecords[recordManifest]), &m) != nil {
		return manifest{}, damaged("it does not start with the header of a snapshot")
	}
	if m.Version != formatVersion {
		return manifest{}, damaged("its format has version %d, and this agent reads version %d", m.Version, formatVersion)
	}
	return m, nil
}

// readEnd reads what follows the end-of-archive marker, which must be nothing.
func (a *archive) readEnd() error {
	a.source.allowed = 1
	if n, err := io.ReadFull(a.source, make([]byte, 1)); a.source.failure != nil {
		return a.explain(err)
	} else if n > 0 {
		return damaged("it continues after its end-of-archive marker")
	}
	return nil
}
