// Package workspaces reconciles Workspaces. It prepares their storage, updates their status, forwards their requests to
// the node agents, and delays their deletion until the final save.
//
// A new Workspace gets a directory in the store, or adopts the retained directory of an earlier Workspace with its name
// (prepare.go). A fork also pins a checkpoint of its parent (forks.go). From then on, the node agents lock, save and
// release the workspace among themselves (docs/design/store.md#the-lock), so a resume does not wait for the controller.
//
// # A reconcile
//
// A reconcile of a prepared workspace consists of three parts (reconcile.go):
//
//  1. It reads the facts (facts.go). The head shows who holds the lock, and what is saved. The agent's report on the
//     writer's Pod shows whether a save is slow or failing. The Node and the agent's Pod show whether that report is
//     current, and whether the node is lost.
//  2. A pure function computes the status and the next action from those facts (plan*.go).
//  3. It carries the action out (actions.go), adds the outcome to the facts, and plans again until no action is left.
//
// Reading the facts writes nothing. Three writes precede it, because they cannot wait for a plan (catchUpAndRead): a save
// request is passed on before the head is read, a commit that has timed out is fenced, and once after the store was
// replaced, the workspace is carried over into the new store (generation.go).
//
// # What causes a reconcile
//
// An agent's report changes with each commit, so most changes of the store arrive as events of a Pod (setup.go). While a
// change is expected that no report can announce, a poller reads the store (poller.go). An unmounted workspace is
// reconciled only when it is used or checked, when its TTL ends, and once after the controller's start.
//
// Rewinds and drops of history are requests in the store (docs/design/store.md#rewinds). The writer's agent carries
// them out, or a worker of the controller if no node holds the lock (history_worker.go).
//
// A second reconciler protects the Nodes of unsaved workspaces from autoscalers (protection.go).
//
// # Tests
//
// The files in testdata/scenarios check the decisions, and need no API server (scenario_test.go). The other tests check
// the API server, races, crashes and the store, and also cover the packages catalog, retention, snapshots and checks.
package workspaces
