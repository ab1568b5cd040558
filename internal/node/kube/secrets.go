package kube

import (
	"context"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// Secrets reads Secrets from the API server, without a cache.
type Secrets struct {
	Client Client
}

var _ secret.Source = Secrets{}

// Secret implements secret.Source. It returns secret.ErrNotFound or secret.ErrForbidden only if the
// API server responded so.
func (s Secrets) Secret(ctx context.Context, namespace, name string) (secret.Object, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	got, err := s.Client.CoreV1().Secrets(namespace).Get(ctx, name, metav1.GetOptions{})
	switch {
	case notfound.IsConfirmed(err, "secrets", name):
		err = fmt.Errorf("%w: %w", secret.ErrNotFound, err)
	case apierrors.IsForbidden(err):
		err = fmt.Errorf("%w: %w", secret.ErrForbidden, err)
	}
	if err != nil {
		return secret.Object{}, fmt.Errorf("kube: get secret: %w", err)
	}
	stored := secret.Object{Data: secret.NewData(got.Data)}
	for _, o := range got.OwnerReferences {
		stored.Owners = append(stored.Owners, secret.OwnerReference{APIVersion: o.APIVersion, Kind: o.Kind, Name: o.Name, UID: string(o.UID)})
	}
	return stored, nil
}
