package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"unicode/utf8"
)

// columns is the maximum width of prose. Tables, code blocks and link targets are exempt.
const columns = 120

// prosePages returns the pages whose width is checked, relative to the module's root.
func prosePages() (pages []string, err error) {
	err = filepath.WalkDir("docs", func(path string, _ fs.DirEntry, err error) error {
		if filepath.Ext(path) == ".md" {
			pages = append(pages, path)
		}
		return err
	})
	return append(pages, "README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "RELEASING.md", "SECURITY.md", "test/README.md"), err
}

// checkProse returns an error that names every line of these pages that is too wide.
func checkProse(pages []string) error {
	var wide []error
	for _, name := range pages {
		text, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		for _, line := range tooWide(string(text)) {
			wide = append(wide, fmt.Errorf("%s:%d is wider than %d columns: wrap the paragraph", name, line, columns))
		}
	}
	return errors.Join(wide...)
}

var linkTarget = regexp.MustCompile(`\]\([^)]*\)`)

// tooWide returns the 1-based numbers of the prose lines that exceed columns.
func tooWide(text string) []int {
	var wide []int
	block := false
	for i, line := range strings.Split(text, "\n") {
		start := strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(start, "```"):
			block = !block
		case block, strings.HasPrefix(start, "|"):
		case utf8.RuneCountInString(linkTarget.ReplaceAllString(line, "]")) > columns:
			wide = append(wide, i+1)
		}
	}
	return wide
}
