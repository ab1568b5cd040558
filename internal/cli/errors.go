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

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
)

// printError prints err and its hints. name replaces "node-mounts" in the hints, and command is the
// path of the command that failed.
func printError(w io.Writer, name, command string, err error) {
	rest := err
	if errors.Is(err, context.Canceled) {
		fmt.Fprintln(w, "error: interrupted")
		rest = cmdline.Except(err, context.Canceled)
	}
	var text strings.Builder
	cmdline.Print(&text, rest, func(err error) string {
		return strings.ReplaceAll(hintOf(err, command), "`"+programName, "`"+name)
	})
	fmt.Fprint(w, objectname.PlainText(text.String()))
}

// hintOf returns advice for err, or "" if there is none.
func hintOf(err error, command string) string {
	var refusal *grant.Refusal
	var failure *client.MountError
	var unreachable *url.Error
	hint := cmdline.Hint(err)
	switch {
	case hint != "":
		return hint
	case errors.As(err, &failure) && failure.Reason == v1alpha1.ReasonWorkspaceNotFound:
		return v1alpha1.Explain(failure.Reason).Remedy + " The workspace of a service's user needs --user."
	case errors.As(err, &failure):
		return v1alpha1.Explain(failure.Reason).Remedy
	case errors.Is(err, client.ErrNoController):
		return "without it, `node-mounts status` and `node-mounts revoke --force` still work"
	case errors.Is(err, client.ErrTemporary):
		return "to keep the files, take a snapshot or promote the fork; then delete it without --retain"
	case errors.Is(err, client.ErrWorkspace):
		return "`node-mounts revoke` without --discard unmounts it, and `node-mounts delete workspace` then deletes its files"
	case errors.As(err, &refusal) && refusal.Code == grant.CodeSecretRefused:
		return "" // the remedy is about the Secret's contents, but the CLI only checks its name
	case errors.As(err, &refusal):
		return remedy(refusal.Code)
	case cmdline.ExitCode(err) == cmdline.ExitUsage:
		return "see `" + command + " --help`"
	case errors.Is(err, errNoPolicy):
		return "ask an administrator for the ClusterRole node-mounts-user and the verb use on a policy that selects the namespace (docs/operations/several-teams.md). " +
			"Both need the Helm value controller.enabled=true. The verb delegate and the policy default need a ClusterRoleBinding. " +
			"If you may not list the policies, pass --policy, or ask for one of your groups in the Helm value controller.policyReaders"
	case errors.Is(err, client.ErrPodNotFound):
		return "`kubectl get pods` lists the Pods; select the namespace with -n"
	case apierrors.IsNotFound(err) && resourceOf(err) == "workspaces":
		return "`node-mounts workspaces` lists the workspaces; select the namespace with -n, and a service's user with --user"
	case apierrors.IsNotFound(err) && resourceOf(err) == "mountsnapshots":
		return "`kubectl get mountsnapshots` lists the snapshots; select the namespace with -n, and a service's user with --user"
	case errors.Is(err, client.ErrNoGrant):
		return "use `node-mounts grant` to request a mount"
	case errors.Is(err, client.ErrPodTerminating):
		return "use another Pod"
	case errors.Is(err, client.ErrSuperseded):
		return "`node-mounts wait` waits for the Pod's current grant"
	case apierrors.IsConflict(err):
		return "another client keeps updating the Pod: `kubectl get pod POD -o yaml --show-managed-fields` shows which; retry when it has stopped"
	case apierrors.IsForbidden(err):
		return forbiddenHint(err)
	case apierrors.IsUnauthorized(err):
		return "log in to the cluster again, or check --kubeconfig and --context"
	case tlsHint(err) != "":
		return tlsHint(err)
	case strings.Contains(err.Error(), "getting credentials: "): // client-go flattens the credential plugin's error into text
		return "the kubeconfig's credential plugin (users[].user.exec) failed: install it, or run it directly to see why"
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &unreachable):
		return "the API server does not respond: check --kubeconfig and --context, or raise --request-timeout"
	}
	return ""
}

// forbiddenHint returns advice for a Forbidden error, from either RBAC or an admission policy.
func forbiddenHint(err error) string {
	const canI = "`kubectl auth can-i --list` shows what your account may do"
	// The policy's name appears only in the message.
	if _, policy, denied := strings.Cut(err.Error(), "ValidatingAdmissionPolicy '"); denied {
		if name, _, _ := strings.Cut(policy, "'"); !strings.HasSuffix(name, "-grants") {
			return "an admission policy denies this, not RBAC: see its message for what to change"
		}
		return "only listed writers may edit grants: ask an administrator to add your user name (`kubectl auth whoami`) to the chart's admission.grants.writers, " +
			"or your group to admission.grants.writerGroups in the Helm values"
	}
	switch resource := resourceOf(err); resource {
	case "mountbindings", "mountsnapshots", "workspaces", "mountexports", "retaineddata":
		return "this needs the Helm value controller.enabled=true, and the ClusterRole node-mounts-user: " + canI
	case "pods", "":
		return "this needs get, list and watch on pods, and for revoke --force also patch. A user's Role lists, in resourceNames, the Pod that they may exec into: " + canI
	default:
		return "your account lacks a permission on " + resource + ": " + canI
	}
}

// resourceOf returns the resource that an error of the API server is about, such as "pods", or "".
func resourceOf(err error) string {
	var status apierrors.APIStatus
	if !errors.As(err, &status) || status.Status().Details == nil {
		return ""
	}
	return status.Status().Details.Kind
}

// tlsHint returns advice for a TLS error, or "" for other errors. Such a server is reachable, so
// the advice for connection errors would mislead.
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
		return "the API server's certificate is not trusted: check certificate-authority in the kubeconfig, and that it belongs to this server"
	case errors.As(err, &record), errors.Is(err, http.ErrSchemeMismatch):
		return "the server does not use TLS: check server in the kubeconfig"
	}
	return ""
}

// remedy returns the code's remedy from the grant package, or "" for an unknown code.
func remedy(code grant.Code) string {
	for _, c := range grant.Codes() {
		if c.Code == code {
			return c.Remedy
		}
	}
	return ""
}
