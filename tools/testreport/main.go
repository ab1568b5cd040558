// Command testreport summarizes the JUnit reports of gotestsum and pytest in few lines, because a long log is often cut.
// It prints the name, the seed and the assertion of each failed test. The last line is "N passed, N failed", and the exit
// status is 0 exactly if that says "0 failed". A skipped test counts as failed.
//
//	testreport [-failed-runs N] REPORT...
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
)

const (
	// The lines of all excerpts together, unless so many tests have failed that each gets one.
	totalLines = 20
	maxLines   = 9
	maxColumns = 240
)

func main() {
	failedRuns := flag.Int("failed-runs", 0, "how many commands have failed; the count of failures is at least that")
	flag.Parse()
	var cases []testCase
	for _, file := range flag.Args() {
		read, err := readReport(file)
		if err != nil {
			fmt.Println(err)
			*failedRuns = max(*failedRuns, 1)
		}
		cases = append(cases, read...)
	}
	if failed := summarize(os.Stdout, cases, *failedRuns); failed > 0 {
		os.Exit(1)
	}
}

func summarize(out io.Writer, cases []testCase, failedRuns int) (failed int) {
	failures := findFailures(cases)
	for _, f := range failures {
		fmt.Fprintln(out, strings.TrimSpace("FAILED "+f.name+" "+f.seed))
		for _, line := range f.excerpt(min(maxLines, totalLines/len(failures))) {
			fmt.Fprintf(out, "    %.*s\n", maxColumns, line)
		}
	}
	passed := 0
	for _, c := range cases {
		if c.problem() == nil {
			passed++
		}
	}
	if len(failures) == 0 && failedRuns > 0 {
		fmt.Fprintln(out, "the failure was outside of a test, for example in a build (see above)")
	}
	failed = max(len(failures), failedRuns)
	fmt.Fprintf(out, "%d passed, %d failed\n", passed, failed)
	return failed
}
