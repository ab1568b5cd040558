// Command clients makes one call of the Go client, for the table of cases in python/tests/clients.yaml. It prints the
// reason of a failure.
//
//	clients mount POD SPEC      SPEC is a MountBinding's spec in JSON, without pods
//	clients unmount POD TARGET
//	clients delete WORKSPACE purge|retain
//	clients purge WORKSPACE
//	clients change WORKSPACE CALL  changes its history; CALL is a historyCall in JSON
//	clients store FROM TO       fills the directory TO of the store, for the tests of exports
//	clients history JSON TO     the same for a workspace, with a checkpointstest.History
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/datalayer/node-mounts/client"
)

func main() {
	if err := run(os.Args[1], os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(command string, args []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if command == "store" {
		return store(ctx, args[0], args[1])
	}
	if command == "history" {
		return storeHistory(ctx, args[0], args[1])
	}
	kubeconfig := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(clientcmd.NewDefaultClientConfigLoadingRules(), nil)
	config, configErr := kubeconfig.ClientConfig()
	namespace, _, namespaceErr := kubeconfig.Namespace()
	if err := errors.Join(configErr, namespaceErr); err != nil {
		return err
	}
	core := corev1client.NewForConfigOrDie(config)
	switch command {
	case "delete":
		return deleteWorkspace(ctx, client.NewWorkspaces(core.RESTClient()), namespace, args[0], args[1])
	case "change":
		return changeHistory(ctx, core, namespace, args[0], args[1])
	case "purge":
		return purge(ctx, client.NewRetained(core.RESTClient()), namespace, args[0])
	}
	return changeMounts(ctx, core, namespace, command, args[0], args[1])
}
