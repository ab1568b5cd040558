package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

func TestErrorsBecomeExitStatusesInOnePlace(t *testing.T) {
	for want, err := range map[int]error{
		cmdline.ExitOK:          nil,
		cmdline.ExitError:       errors.New("e"),
		cmdline.ExitUsage:       fmt.Errorf("wrapped: %w", cmdline.WithHint(cmdline.Usage(errors.New("e"), ""), "h")),
		cmdline.ExitCheckFailed: fmt.Errorf("wrapped: %w", cmdline.CheckFailed(errors.New("e"), "")),
		cmdline.ExitTimeout:     fmt.Errorf("wrapped: %w", cmdline.Timeout(errors.New("e"), "")),
	} {
		if got := cmdline.ExitCode(err); got != want {
			t.Errorf("%v: %d, want %d", err, got, want)
		}
	}
}

func TestPrintedErrorsAreSanitizedAndComplete(t *testing.T) {
	for _, c := range []struct {
		err  error
		want string
	}{
		{nil, ""},
		{errors.New("two\nlines \x1b[31m"), "error: two; lines \uFFFD[31m\n"},
		{errors.New("one\n\n two;\n"), "error: one; two;\n"},
		{errors.New("it is not there.\n\nSee:\nthe page"), "error: it is not there. See: the page\n"},
		{cmdline.WithHint(errors.New("e"), "run `node-mounts x`, and node-mounts y"), "error: e\nhint: run `kubectl node-mounts x`, and node-mounts y\n"},
		{fmt.Errorf("in a file: %w", cmdline.ErrorList{cmdline.WithHint(errors.New("a"), "h"), cmdline.WithHint(errors.New("b"), "h"), errors.New("a")}), "error: a\nerror: b\nhint: h\n"},
		{fmt.Errorf("waiting: %w", context.Canceled), "error: interrupted\n"},
		{errors.Join(context.Canceled, errors.New("something is left")), "error: interrupted\nerror: something is left\n"},
	} {
		var out bytes.Buffer
		if printError(&out, "kubectl node-mounts", "kubectl node-mounts wait", c.err); out.String() != c.want {
			t.Errorf("%v: %q, want %q", c.err, out.String(), c.want)
		}
	}
}

func TestADenialByAdmissionIsNotBlamedOnRBAC(t *testing.T) {
	for cause, want := range map[string]string{
		"ValidatingAdmissionPolicy 'nm-grants' with binding 'nm-grants' denied request: ada may not write": "admission.grants.writers",
		"ValidatingAdmissionPolicy 'nm-pods' with binding 'nm-pods' denied request: no volume":             "an admission policy denies this",
		`User "ada" cannot patch resource "pods"`:                                                          "for revoke --force also patch",
	} {
		err := fmt.Errorf("grant: %w", apierrors.NewForbidden(corev1.Resource("pods"), "sandbox", errors.New(cause)))
		if hint := hintOf(err, "grant"); !strings.Contains(hint, want) {
			t.Errorf("%s: the hint is %q", cause, hint)
		}
	}
}
