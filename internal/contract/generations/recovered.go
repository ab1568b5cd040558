package generations

import (
	"slices"
	"strings"
)

// recoveredPrefix and a writer's ID start the names of the files that a superseded writer has saved.
const recoveredPrefix = "recovered-"

// RecoveredWriters returns the values of Store.Recovered that have files, sorted.
func (s Store) RecoveredWriters() ([]string, error) {
	names, err := s.listNames()
	if err != nil {
		return nil, err
	}
	var writers []string
	for _, name := range names {
		if rest, ok := strings.CutPrefix(name, recoveredPrefix); ok {
			writer, _, _ := strings.Cut(rest, ".")
			writers = append(writers, writer)
		}
	}
	slices.Sort(writers)
	return slices.Compact(writers), nil
}

// Discard deletes all generations, or as many of their files as it can.
func (s Store) Discard() error {
	return s.deleteMatching(func(string) bool { return true })
}
