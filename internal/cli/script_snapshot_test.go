package cli_test

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// report NAME STATUS REASON: once the MountSnapshot exists, the controller reports this Ready
// condition for it, with a commit of https://example.org/app as the base.
func (w *world) report(ts *testscript.TestScript, _ bool, args []string) {
	status := fmt.Sprintf(`{"status": {"storeID": "id-%s", "totalBytes": 3145728, "copySize": "10Gi",
		"base": {"git": {"url": "https://example.org/app", "commit": %q}, "summary": "app@aaaaaaaaaaaa"},
		"conditions": [{"type": "Ready", "status": %q, "reason": %q, "message": "the message", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}}`,
		args[0], strings.Repeat("a", 40), args[1], args[2])
	var last error
	err := wait.PollUntilContextTimeout(context.Background(), 20*time.Millisecond, wait.ForeverTestTimeout, true, func(ctx context.Context) (bool, error) {
		last = w.api.Discovery().RESTClient().Patch(types.MergePatchType).
			AbsPath("/apis", v1alpha1.GroupVersion.String(), "namespaces", namespaceOf(ts), "mountsnapshots", args[0], "status").
			Body([]byte(status)).Do(ctx).Error()
		return last == nil, nil
	})
	if err != nil {
		ts.Fatalf("%v: %v", err, last)
	}
}
