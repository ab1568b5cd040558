// Package checkout provides the content of git grants. It checks out each commit once on the node's
// disk, and shares the checkout among all Pods that may access it.
//
// A tenant chooses the URL and a remote server chooses the content. The node trusts neither, nor
// the git process that handles their input:
//
//   - git runs as a dedicated user without capabilities, in its own namespaces, in which the
//     agent's credentials are hidden (package confined).
//   - The server's address is resolved once, checked and pinned (address.go).
//   - git reads an https credential from a pipe. An ssh key never leaves this process, which
//     acts as ssh-agent (credential.go, sshagent.go).
//   - The fetched tree is measured before it is checked out, and inspected through directory
//     descriptors after all git processes have exited (clone.go, publish.go).
//   - The agent itself downloads the content of Git LFS, from checked addresses, and verifies its digests (lfs.go).
//   - A checkout enters the cache by one atomic rename. It then belongs to the sandbox user,
//     so no later git process can modify it.
//
// A checkout also serves as the base of writable copies (fetch.go, stat.go). Package cache stores
// the checkouts, tracks their consumers and evicts them.
package checkout
