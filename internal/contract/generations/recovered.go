package generations

import (
	"cmp"
	"slices"
	"strings"
)

// RecoveredWriters returns the values of Recovered that have files, sorted.
func (s Store) RecoveredWriters() (writers []string, err error) {
	names, err := s.Files.List()
	for _, name := range names {
		if rest, ok := strings.CutPrefix(name, "recovered-"); ok {
			writers = append(writers, strings.Split(rest, ".")[0])
		}
	}
	slices.Sort(writers)
	return slices.Compact(writers), err
}

// Discard deletes all generations.
func (s Store) Discard() error {
	files, _, err := s.list()
	for name := range files {
		if failed := s.Files.Delete(name); !isGone(failed) {
			err = cmp.Or(err, failed)
		}
	}
	return err
}

// ChainSize returns the bytes of the record's chain.
func (r Record) ChainSize() (bytes int64) {
	for _, a := range r.Chain {
		bytes += a.Size
	}
	return bytes
}
