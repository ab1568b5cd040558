package bindings

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

const (
	// usageInterval is how often a MountUsage is recomputed without an event.
	usageInterval = 30 * time.Second
	// bridgeSecretRetention is how long after its creation the Secret of a bridge may lack a binding.
	bridgeSecretRetention = 5 * time.Minute
)

// usageReconciler writes the MountUsage of each user to whom a limit applies. The name in a request is the
// user's ID, which is also the name of the MountUsage.
type usageReconciler struct {
	*shared
	usages    informers.Set
	writtenAt objectMap[time.Time] // when each MountUsage was last updated
	// usedSecrets has, for each MountUsage, the names of its user's Secrets that a binding has named.
	usedSecrets objectMap[map[string]bool]
}

// addByUser is Cache.Add for a resource whose objects count against limits. Set.Find finds them by their user's ID.
func (s *shared) addByUser(r informers.Resource) (informers.Set, error) {
	r.Index = access.Users
	return s.Cache.Add(r)
}

// addBridgeSecretInformer sets s.secrets, if authors may create the Secrets of bridges.
func (s *shared) addBridgeSecretInformer() (err error) {
	if s.CopySecrets {
		s.secrets, err = s.addByUser(informers.Metadata(corev1.SchemeGroupVersion.WithResource("secrets"), v1alpha1.BridgeLabel, v1alpha1.AuthorAnnotation))
	}
	return err
}

// SetupWithManager registers the reconciler and its watches.
func (r *usageReconciler) SetupWithManager(mgr ctrl.Manager) (err error) {
	r.usages, err = r.Cache.Add(informers.Resource{
		Name: v1alpha1.GroupVersion.WithResource("mountusages"), Example: &v1alpha1.MountUsage{}, Transform: cache.TransformStripManagedFields(),
	})
	if err != nil {
		return fmt.Errorf("watching MountUsages: %w", err)
	}
	toUsers := func(users client.IndexerFunc) handler.MapFunc {
		return func(_ context.Context, o client.Object) (requests []ctrl.Request) {
			for _, user := range users(o) {
				requests = append(requests, ctrl.Request{NamespacedName: client.ObjectKey{Namespace: o.GetNamespace(), Name: user}})
			}
			return requests
		}
	}
	toUser := handler.EnqueueRequestsFromMapFunc(toUsers(access.Users))
	b := ctrl.NewControllerManagedBy(mgr).Named("usages").WithOptions(controllerOptions(statusWorkers))
	r.Bindings.Watch(b, toUser, ignoreStatusUpdates())
	r.Pods.Watch(b, enqueue(toUsers(r.chargedUsers)), r.ifChargesChange())
	for _, set := range []informers.Set{r.snapshots, r.workspaces, r.retained, r.exports, r.secrets, r.Holders.Set} {
		set.Watch(b, toUser)
	}
	r.watchPolicies(b, toUsers(access.Users))
	r.usages.Watch(b, &handler.EnqueueRequestForObject{})
	return b.Complete(r.onceSynced(r))
}

// Reconcile writes or deletes a user's MountUsage, and deletes their unused Secrets of bridges. No limit depends on the
// MountUsage, so changes are batched.
func (r *usageReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	if !r.policiesSynced() || !r.usages.Synced(req.Namespace) {
		return ctrl.Result{RequeueAfter: r.StatusDelay}, nil
	}
	var bindings v1alpha1.MountBindingList
	if err := r.client.List(ctx, &bindings, client.InNamespace(req.Namespace), client.MatchingFields{objectsByUser: req.Name}, readOnly); err != nil {
		return ctrl.Result{}, fmt.Errorf("listing the user's MountBindings: %w", err)
	}
	usage := &v1alpha1.MountUsage{ObjectMeta: metav1.ObjectMeta{Namespace: req.Namespace, Name: req.Name}}
	current, exists := r.usages.Get(req.Namespace, req.Name).(*v1alpha1.MountUsage)
	if exists {
		usage = current.DeepCopy()
		// The controller computes the whole object, so it replaces one that cannot be decoded.
		delete(usage.Annotations, decode.Annotation)
	}
	needed := r.measure(ctx, usage, bindings.Items)
	var writeErr error
	switch {
	case !needed && !exists:
		return ctrl.Result{}, nil
	case !needed:
		return ctrl.Result{}, r.deleteUsage(ctx, usage)
	case !exists:
		writeErr = client.IgnoreAlreadyExists(r.client.Create(ctx, usage))
	case !equality.Semantic.DeepEqual(usage, current):
		last, _ := r.writtenAt.get(current)
		if delay := 2*r.StatusDelay - r.Clock.Since(last); delay > 0 {
			return ctrl.Result{RequeueAfter: delay}, r.deleteUnusedSecrets(ctx, usage, bindings.Items)
		}
		r.writtenAt.set(current, r.Clock.Now())
		writeErr = r.client.Update(ctx, usage)
	}
	if apierrors.IsConflict(writeErr) || apierrors.HasStatusCause(writeErr, corev1.NamespaceTerminatingCause) {
		return ctrl.Result{}, nil // an event follows
	}
	if writeErr != nil {
		writeErr = fmt.Errorf("writing the MountUsage: %w", writeErr)
	}
	deleteErr := r.deleteUnusedSecrets(ctx, usage, bindings.Items)
	if err := errors.Join(writeErr, deleteErr); err != nil {
		return ctrl.Result{}, err
	}
	return ctrl.Result{RequeueAfter: usageInterval}, nil
}

func (r *usageReconciler) deleteUsage(ctx context.Context, usage *v1alpha1.MountUsage) error {
	key := client.ObjectKeyFromObject(usage)
	r.writtenAt.delete(key)
	r.usedSecrets.delete(key)
	if err := r.client.Delete(ctx, usage); client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("deleting the MountUsage: %w", err)
	}
	return nil
}

// measure fills in a MountUsage. It reports whether that should exist: a limit applies to the user, who has something
// that counts.
func (r *usageReconciler) measure(ctx context.Context, usage *v1alpha1.MountUsage, bindings []v1alpha1.MountBinding) (needed bool) {
	namespace, userID := usage.Namespace, usage.Name
	retained := r.retained.Find(namespace, userID)
	inStore := slices.Concat(r.snapshots.Find(namespace, userID), r.workspaces.Find(namespace, userID), retained)
	secrets := r.secrets.Find(namespace, userID)
	all := slices.Concat(inStore, secrets, r.exports.Find(namespace, userID))
	for i := range bindings {
		all = append(all, &bindings[i])
	}
	// Copies and holders outlast the user's objects. An existing MountUsage then still names the user.
	if len(all) == 0 && usage.User == "" {
		return false
	}
	if len(all) > 0 {
		unlimited := policy.Limits(nil, v1alpha1.Access{})
		limited := slices.IndexFunc(all, func(o any) bool { return r.limitsOf(access.Of(o)) != unlimited })
		if limited < 0 {
			return false
		}
		user := access.Of(all[limited])
		usage.User = user.UserName()
		usage.Author = user.Author != nil
	}
	disk := r.diskInNamespace(ctx, namespace, userID)
	holders := r.Holders.Count(ctx, namespace, userID)
	var stored int64
	for _, o := range inStore {
		stored += o.(interface{ StoredBytes() int64 }).StoredBytes()
	}
	usage.BridgeSecrets = int32(len(secrets))
	usage.Used = v1alpha1.Totals{
		Objects:  int32(len(all) - len(secrets) - len(retained)),
		Holders:  new(int32(holders)),
		NodeDisk: resource.NewQuantity(policy.RoundUp(disk), resource.BinarySI),
		Stored:   resource.NewQuantity(policy.RoundUp(stored), resource.BinarySI),
	}
	return len(all) > 0 || disk > 0 || holders > 0
}

// deleteUnusedSecrets deletes an author's Secrets of bridges that none of their bindings names. Authors may create such
// Secrets, but not delete them. A Secret is kept for bridgeSecretRetention, because it is created before its binding.
// If the author has many, one whose binding has come and gone is deleted at once, or a series of short shares would
// reach the limit.
func (r *usageReconciler) deleteUnusedSecrets(ctx context.Context, usage *v1alpha1.MountUsage, bindings []v1alpha1.MountBinding) error {
	hasUndecodable := slices.ContainsFunc(bindings, func(o v1alpha1.MountBinding) bool { return decode.Problem(&o) != "" })
	if hasUndecodable || r.Bindings.Stale(usage.Namespace) {
		return nil // It is unknown which Secrets the bindings name.
	}
	secrets := r.secrets.Find(usage.Namespace, usage.Name)
	var named map[string]bool
	if len(secrets) > 0 {
		named = bridgeSecretNames(bindings, policy.Variables{User: usage.User, Namespace: usage.Namespace})
	}
	hasMany := len(secrets) > v1alpha1.MaxBridgeSecrets/2
	usedBefore, _ := r.usedSecrets.get(usage)
	used := map[string]bool{}
	var errs []error
	for _, o := range secrets {
		secret := o.(client.Object)
		name := secret.GetName()
		used[name] = named[name] || usedBefore[name]
		if named[name] {
			continue
		}
		isOld := r.Clock.Since(secret.GetCreationTimestamp().Time) > bridgeSecretRetention
		isInTheWay := hasMany && used[name]
		if isOld || isInTheWay {
			ifUnchanged := metav1.NewRVDeletionPrecondition(secret.GetResourceVersion())
			err := r.Secrets.Secrets(usage.Namespace).Delete(ctx, name, *ifUnchanged)
			if client.IgnoreNotFound(err) != nil {
				errs = append(errs, fmt.Errorf("deleting the unused Secret %s: %w", name, err))
			}
		}
	}
	r.usedSecrets.set(usage, used)
	return errors.Join(errs...)
}

// bridgeSecretNames returns the set of the Secrets that the bridges of these bindings name.
func bridgeSecretNames(bindings []v1alpha1.MountBinding, vars policy.Variables) map[string]bool {
	names := map[string]bool{}
	for i := range bindings {
		for _, m := range bindings[i].Spec.Mounts {
			if m.Bridge != nil {
				name, _ := vars.ExpandName(m.Bridge.SecretName)
				names[name] = true
			}
		}
	}
	return names
}
