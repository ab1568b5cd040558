package cli

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// ExitStatus is one row of the table of exit statuses.
type ExitStatus struct {
	Status  int
	Meaning string
}

// ExitStatuses is the table of exit statuses.
func ExitStatuses() []ExitStatus {
	return []ExitStatus{
		{cmdline.ExitOK, "done; with --wait: everything is as you asked"},
		{cmdline.ExitError, "an error, or at least one mount is not as you asked"},
		{cmdline.ExitUsage, "the command line is wrong"},
		{cmdline.ExitCheckFailed, "a check failed"},
		{cmdline.ExitTimeout, "no final answer in time"},
	}
}

// printError tells the user of an error of a command. name is what the program is called by.
func printError(w io.Writer, name, command string, err error) {
	told := err
	if errors.Is(err, context.Canceled) {
		fmt.Fprintln(w, "error: interrupted")
		told = cmdline.Except(err, context.Canceled)
	}
	cmdline.Print(w, told, func(err error) string {
		return strings.ReplaceAll(hintOf(err, command), "`"+programName, "`"+name)
	})
}

// hintOf says what to do about an error, "" where the error says it.
func hintOf(err error, command string) string {
	var refusal *grant.Refusal
	var unreachable *url.Error
	hint := cmdline.Hint(err)
	switch {
	case hint != "":
		return hint
	case errors.As(err, &refusal) && refusal.Code == grant.CodeSecretRefused:
		return "" // before anything is sent its name alone is looked at
	case errors.As(err, &refusal):
		return remedy(refusal.Code)
	case cmdline.ExitCode(err) == cmdline.ExitUsage:
		return "see `" + command + " --help`"
	case errors.Is(err, client.ErrPodNotFound):
		return "`kubectl get pods` lists the Pods; -n chooses the namespace"
	case errors.Is(err, client.ErrNoGrant):
		return "`node-mounts grant` asks for a mount"
	case errors.Is(err, client.ErrPodTerminating):
		return "grant on another Pod"
	case errors.Is(err, client.ErrSuperseded):
		return "`node-mounts wait` waits for the set that the Pod asks for now"
	case apierrors.IsConflict(err):
		return "something writes the Pod all the time: `kubectl get pod POD -o yaml --show-managed-fields` shows what; try again when it has ended"
	case apierrors.IsForbidden(err):
		return forbiddenHint(err)
	case apierrors.IsUnauthorized(err):
		return "log in to the cluster again, or check --kubeconfig and --context"
	case tlsHint(err) != "":
		return tlsHint(err)
	case strings.Contains(err.Error(), "getting credentials: "): // client-go makes a text of what its plugin says
		return "the kubeconfig has a program for credentials (users[].user.exec), and it gave none: install it, or run its command by itself to see why"
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &unreachable):
		return "the API server does not answer: check --kubeconfig and --context, or raise --request-timeout"
	}
	return ""
}

// forbiddenHint says what is needed for what the API server refuses.
func forbiddenHint(err error) string {
	const look = "`kubectl auth can-i --list` shows what your account may do"
	// The API server names the policy in the message and nowhere else.
	if _, policy, denied := strings.Cut(err.Error(), "ValidatingAdmissionPolicy '"); denied {
		if name, _, _ := strings.Cut(policy, "'"); !strings.HasSuffix(name, "-grants") {
			return "an admission policy denies this, not RBAC: its message says what to change"
		}
		return "only named writers may grant: an administrator adds your user name (`kubectl auth whoami`) to the chart's admission.grants.writers, " +
			"or your group to admission.grants.writerGroups, with `node-mounts install --set`"
	}
	var status apierrors.APIStatus
	if errors.As(err, &status) && status.Status().Details != nil {
		if what := status.Status().Details.Kind; what != "" && what != "pods" {
			return "this needs a right on " + what + " that your account does not have: " + look
		}
	}
	return "this needs get, list, watch and patch on pods: " + look
}

// tlsHint says what to do where the API server answers and its certificate is not
// accepted, "" for other errors: it is no question of whether it can be reached.
func tlsHint(err error) string {
	var name x509.HostnameError
	var invalid x509.CertificateInvalidError
	var authority x509.UnknownAuthorityError
	var verification *tls.CertificateVerificationError
	var record tls.RecordHeaderError
	switch {
	case errors.As(err, &name):
		return "the API server's certificate is for another name: check server in the kubeconfig, or set tls-server-name there"
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "the API server's certificate has expired or is not valid yet: renew it, and check this machine's clock"
	case errors.As(err, &authority), errors.As(err, &invalid), errors.As(err, &verification):
		return "the API server's certificate is not trusted: check certificate-authority in the kubeconfig, and that the server is the one it is for"
	case errors.As(err, &record), errors.Is(err, http.ErrSchemeMismatch):
		return "what answers there speaks no TLS: check server in the kubeconfig"
	}
	return ""
}

// remedy is the code table's word on what to do.
func remedy(code grant.Code) string {
	for _, c := range grant.Codes() {
		if c.Code == code {
			return c.Remedy
		}
	}
	return ""
}
