// Package supervisor runs the processes that serve FUSE mounts, so that they outlive the agent that
// created the mounts.
//
// The [Server] is PID 1 of its own container. It accepts requests on a unix socket, only from root.
// The program to start is passed as a file descriptor, so an upgraded agent runs its new binaries
// under an old supervisor. A child gets only the file descriptors, arguments and environment of its
// request. It runs as an unprivileged user that cannot gain capabilities, and it dies with the
// supervisor (see package confined).
//
// The protocol (wire.go) is one request per SOCK_SEQPACKET connection and one JSON object per
// packet, with file descriptors as SCM_RIGHTS. Changes must be additive: unknown fields are
// ignored, unknown operations get an error, and every response includes the supervisor's [Info].
//
// A child is identified by the supervisor's Instance together with the child's ID. The agent
// receives a pidfd, which it can only poll for the exit, because it cannot signal through a pidfd
// from an unrelated PID namespace. [Client.Child] returns the exit status as soon as the pidfd is
// readable.
package supervisor
