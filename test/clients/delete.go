package main

import (
	"context"
	"errors"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
)

func deleteWorkspace(ctx context.Context, workspaces *client.Workspaces, namespace, name, files string) error {
	w, err := workspaces.Get(ctx, namespace, name)
	if err != nil {
		return err
	}
	remove := workspaces.Delete
	if files == "retain" {
		remove = workspaces.DeleteAndRetain
	}
	if err := remove(ctx, w); err != nil {
		return err
	}
	_, err = workspaces.Wait(ctx, namespace, name, func(*v1alpha1.Workspace) bool { return false })
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

func purge(ctx context.Context, retained *client.Retained, namespace, name string) error {
	all, err := retained.List(ctx, namespace)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(r v1alpha1.RetainedData) bool { return r.Data.Name == name })
	if i < 0 {
		return errors.New("no retained data has the name")
	}
	return retained.Purge(ctx, &all[i])
}
