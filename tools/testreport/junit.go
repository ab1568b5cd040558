package main

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"os"
)

// testCase is a test or a subtest of a JUnit report. gotestsum reports the failure of a whole package as its TestMain.
type testCase struct {
	Package string   `xml:"classname,attr"`
	Name    string   `xml:"name,attr"`
	Failure *problem `xml:"failure"`
	Error   *problem `xml:"error"` // pytest's, for a fixture or an import
	Skipped *problem `xml:"skipped"`
	Output  string   `xml:"system-out"`

	isPython bool
}

// problem has pytest's exception and traceback. From gotestsum, it has a test's output: as the text of a failure, and as
// the message of a skip.
type problem struct {
	Message string `xml:"message,attr"`
	Text    string `xml:",chardata"`
}

// problem returns nil if the test has passed.
func (c testCase) problem() *problem { return cmp.Or(c.Failure, c.Error, c.Skipped) }

// readReport returns an error for a report without tests, which a mistyped pattern gives.
func readReport(file string) (cases []testCase, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var report struct {
		Suites []struct {
			Name  string     `xml:"name,attr"`
			Cases []testCase `xml:"testcase"`
		} `xml:"testsuite"`
	}
	if err := xml.Unmarshal(text, &report); err != nil {
		return nil, fmt.Errorf("reading %s: %w", file, err)
	}
	for _, suite := range report.Suites {
		for _, c := range suite.Cases {
			c.isPython = suite.Name == "pytest"
			cases = append(cases, c)
		}
	}
	if len(cases) == 0 {
		return nil, fmt.Errorf("no test ran for %s", file)
	}
	return cases, nil
}
