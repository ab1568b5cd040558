package controllercmd

import (
	"context"
	"log/slog"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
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
		return err
	}
	return wait.PollUntilContextCancel(ctx, time.Second, true, func(ctx context.Context) (bool, error) {
		err := c.Create(ctx, defaultPolicy())
		if client.IgnoreAlreadyExists(err) != nil {
			log.Warn("failed to create the default MountPolicy, retrying", "error", err)
			return false, nil
		}
		if err == nil {
			log.Info("created the default MountPolicy")
		}
		return true, nil
	})
}

// defaultPolicy allows everything. It selects all served namespaces and has the disabled kinds too, so it needs no
// update when the chart's values change, and several releases can share it.
func defaultPolicy() *v1alpha1.MountPolicy {
	const largest = "4Ti"
	anyName := []v1alpha1.Pattern{"*"}
	rules := []v1alpha1.Rule{
		{Kind: string(grant.KindFiles)},
		{Kind: string(grant.KindSharedFolder), MaxSize: largest},
		{Kind: string(grant.KindNFS)},
		{Kind: string(grant.KindGit), MaxSize: largest, Secrets: anyName, Snapshots: anyName},
		{Kind: string(grant.KindCloudStorage), Secrets: anyName, Roles: []string{"*"}},
		{Kind: string(grant.KindLocalBridge), Secrets: anyName},
		{Kind: string(grant.KindSecret)},
		{Kind: string(grant.KindEmpty), MaxSize: largest, Snapshots: anyName},
		{Kind: string(grant.KindVolume)},
		{Kind: string(grant.KindImage), MaxSize: largest, Snapshots: anyName},
	}
	for i := range rules {
		rules[i].Mode, rules[i].Owners = string(grant.ReadWrite), []string{"*"}
		if rules[i].Kind != string(grant.KindEmpty) {
			rules[i].Source = "**"
		}
	}
	return &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: v1alpha1.DefaultPolicy}, Spec: v1alpha1.MountPolicySpec{Allow: rules}}
}
