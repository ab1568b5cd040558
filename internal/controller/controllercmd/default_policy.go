package controllercmd

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// createDefaultPolicy creates the default MountPolicy unless it exists. The chart cannot contain it: Helm cannot
// install an object together with its CRD, and would undo an administrator's changes. It retries until ctx is
// done, because in a first install the CRD and the controller's role may not be in effect yet.
func createDefaultPolicy(ctx context.Context, restConfig *rest.Config, log *slog.Logger) error {
	known, err := scheme()
	if err != nil {
		return err
	}
	c, err := client.New(restConfig, client.Options{Scheme: known})
	if err != nil {
		return fmt.Errorf("creating the client for the default MountPolicy: %w", err)
	}
	return wait.PollUntilContextCancel(ctx, time.Second, true, func(ctx context.Context) (bool, error) {
		err := c.Create(ctx, policy.Default())
		if apierrors.IsAlreadyExists(err) {
			return true, nil
		}
		if err != nil {
			log.Warn("failed to create the default MountPolicy, retrying", "error", err)
			return false, nil
		}
		log.Info("created the default MountPolicy")
		return true, nil
	})
}
