package bucket

import (
	"net/http"
	"strings"
	"testing"
)

func TestErrorsOfKMSAreNamedAndItsThrottlingIsRetried(t *testing.T) {
	for code, want := range map[string]kind{
		"KMS.ThrottlingException": transient, "ThrottlingException": transient,
		"KMS.DisabledException": permanent, "KMS.NotFoundException": permanent, "KMS.KMSInvalidStateException": permanent,
	} {
		r := response{status: http.StatusBadRequest, code: code}
		if got, remedy := r.meaning(); got != want || !strings.Contains(remedy, "KMS") || !strings.HasSuffix(r.String(), code) {
			t.Errorf("%s is shown as %q, and has the kind %d and the remedy %q", code, r, got, remedy)
		}
	}
	if shown := (response{status: http.StatusBadRequest, code: "KMS.1234abcd-12ab"}).String(); shown != "HTTP 400" {
		t.Errorf("the ID of a key is shown: %s", shown)
	}
}
