package pack

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"strings"
)

// Digest is the SHA-256 of a chunk's plain bytes, and so its name. Its text is "sha256:HEX", or "" for the zero value.
type Digest [sha256.Size]byte

const digestPrefix = "sha256:"

// Sum returns the digest of a chunk.
func Sum(data []byte) Digest { return sha256.Sum256(data) }

// ParseDigest parses the result of String.
func ParseDigest(text string) (Digest, error) {
	if text == "" {
		return Digest{}, nil
	}
	digits, hasPrefix := strings.CutPrefix(text, digestPrefix)
	decoded, err := hex.DecodeString(digits)
	if !hasPrefix || err != nil || len(decoded) != sha256.Size {
		return Digest{}, errors.New("a digest must be sha256: and 64 hexadecimal digits")
	}
	return Digest(decoded), nil
}

// IsZero reports whether d names no chunk.
func (d Digest) IsZero() bool { return d == Digest{} }

func (d Digest) String() string {
	if d.IsZero() {
		return ""
	}
	return digestPrefix + hex.EncodeToString(d[:])
}

// MarshalText implements encoding.TextMarshaler.
func (d Digest) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Digest) UnmarshalText(text []byte) (err error) {
	*d, err = ParseDigest(string(text))
	return err
}
