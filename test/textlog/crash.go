package textlog

import (
	"regexp"
	"testing"
)

// crash matches the first line of a panic, recovered or not, and of a report of the race detector.
// The supervisor and the container runtime put prefixes before it.
var crash = regexp.MustCompile(`(?m)(^|: |stderr F )(panic: |fatal error: |WARNING: DATA RACE)`)

// FailOnCrash fails a test if the output of a program reports a panic or a data race. A FUSE filesystem
// turns a panic into EIO, which is what many tests expect for other reasons.
func FailOnCrash(t testing.TB, output string) {
	t.Helper()
	const most = 16 << 10
	if at := crash.FindStringIndex(output); at != nil {
		t.Errorf("a program that the test started reported a panic or a data race:\n%.*s", most, output[at[0]:])
	}
}
