package fuselog_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/telemetry/fuselog"
)

func handle(l *fuselog.Log, request func()) {
	defer func() { l.Recovered(recover()) }()
	request()
}

func indexOutOfRange() {
	var names []string
	_ = names[len(names)] //nolint:gosec // the panic under test
}

func TestEachPanicIsOneLineAndTheFirstHasItsStack(t *testing.T) {
	var out strings.Builder
	l := fuselog.New(&out)
	for range 3 {
		handle(l, indexOutOfRange)
	}
	l.Print("Unimplemented opcode")
	panics := 0
	for line := range strings.Lines(out.String()) {
		if !strings.HasPrefix(line, fuselog.Prefix) {
			t.Errorf("a line without the prefix: %q", line)
		}
		if fuselog.IsPanic(line) {
			panics++
		}
	}
	if panics != 3 || !strings.Contains(out.String(), "index out of range") || !strings.Contains(out.String(), "fuselog_test.indexOutOfRange ") {
		t.Errorf("%d panics in:\n%s", panics, &out)
	}
}

func TestThePanicsValueIsNotLogged(t *testing.T) {
	const secret = "canary-7f3a91"
	for _, v := range []any{secret, errors.New(secret), struct{ Key string }{secret}} {
		var out strings.Builder
		handle(fuselog.New(&out), func() { panic(v) })
		if !fuselog.IsPanic(out.String()) || strings.Contains(out.String(), secret) {
			t.Errorf("%T:\n%s", v, &out)
		}
	}
}
