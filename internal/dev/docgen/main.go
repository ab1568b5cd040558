// Command docgen generates docs/reference from the tables in the code, the chart's README and
// schema from its values, and the Python client's reasons, so that they cannot drift apart.
//
//	go run ./internal/dev/docgen          write the pages
//	go run ./internal/dev/docgen -check   fail if a page is stale or has prose wider than 120 columns
//
// Run it in the module's root. It exits with 1 if a check or a write fails, and 2 on a usage error.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
)

func main() {
	check := flag.Bool("check", false, "write nothing; fail when a page is stale or its prose too wide")
	dir := flag.String("dir", filepath.Join("docs", "reference"), "directory of the generated pages")
	flag.Parse()
	if flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	if err := run(*dir, *check); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		if *check {
			fmt.Fprintln(os.Stderr, "hint: run 'make docs' and commit what it wrote; prose is wrapped by hand")
		}
		os.Exit(1)
	}
}

func run(dir string, check bool) error {
	chart, err := chartPages()
	if err != nil {
		return err
	}
	crds, err := readCRDs(filepath.Join(chartDir, "files"))
	if err != nil {
		return err
	}
	python := []page{pythonReasons(allReasons())}
	if check {
		written, err := prosePages()
		if err != nil {
			return err
		}
		return errors.Join(verify(dir, pages(crds)), compare(chartDir, chart), compare(pythonDir, python), checkProse(written))
	}
	return errors.Join(write(dir, pages(crds)), write(chartDir, chart), write(pythonDir, python))
}
