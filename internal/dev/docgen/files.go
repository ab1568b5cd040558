package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// page is one generated file.
type page struct {
	name string // in docs/reference
	text string
}

// write creates dir and writes the pages that have changed.
func write(dir string, pages []page) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for _, p := range pages {
		file := filepath.Join(dir, p.name)
		if old, err := os.ReadFile(file); err == nil && string(old) == p.text {
			continue
		}
		if err := os.WriteFile(file, []byte(p.text), 0o644); err != nil {
			return err
		}
		fmt.Println("wrote", file)
	}
	return nil
}

// verify returns an error for each stale page, and for each generated page in dir that docgen no longer writes.
func verify(dir string, pages []page) error {
	stale := []error{compare(dir, pages)}
	known := map[string]bool{}
	for _, p := range pages {
		known[p.name] = true
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		stale = append(stale, err)
	}
	for _, e := range entries {
		text, err := os.ReadFile(filepath.Join(dir, e.Name()))
		byHand := err == nil && !strings.Contains(string(text), marker)
		if !known[e.Name()] && !byHand {
			stale = append(stale, fmt.Errorf("%s is no longer generated: remove it", filepath.Join(dir, e.Name())))
		}
	}
	return errors.Join(stale...)
}

// compare returns an error that shows the first differing line of each stale page.
func compare(dir string, pages []page) error {
	var stale []error
	for _, p := range pages {
		file := filepath.Join(dir, p.name)
		old, err := os.ReadFile(file)
		if err != nil {
			stale = append(stale, err)
			continue
		}
		if line, have, want := firstDifference(string(old), p.text); line > 0 {
			stale = append(stale, fmt.Errorf("%s:%d is stale\n  has:  %s\n  want: %s", file, line, have, want))
		}
	}
	return errors.Join(stale...)
}

// firstDifference returns the 1-based number of the first line that differs between a and b, and
// both versions of it. It returns 0 if a and b are equal.
func firstDifference(a, b string) (line int, inA, inB string) {
	if a == b {
		return 0, "", ""
	}
	as, bs := strings.Split(a, "\n"), strings.Split(b, "\n")
	get := func(lines []string, i int) string {
		if i < len(lines) {
			return lines[i]
		}
		return "(end of file)"
	}
	for i := 0; ; i++ {
		if x, y := get(as, i), get(bs, i); x != y {
			return i + 1, x, y
		}
	}
}
