// Package kube connects the agent to the Kubernetes API. It watches the node's Pods, queues them
// for the agent, and writes the ready annotation. The rest of the agent does not import client-go.
//
// It maintains three invariants:
//
//   - A Pod that is missing from the informer cache is not assumed to be deleted,
//     because the list may come from a lagging API server. Before releasing a Pod,
//     the agent calls [Controller.LivePod], which does a quorum read. A failed
//     request never counts as "not found".
//   - Nothing is reconciled before the first complete list of a namespace, so an
//     agent that starts during an API outage leaves the node unchanged.
//   - A status is written with the UID and resource version that were reconciled,
//     so the API server rejects it if the Pod or its grant has changed.
package kube
