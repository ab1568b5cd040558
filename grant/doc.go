// Package grant defines the protocol between a writer that grants mounts to a Pod and the agent
// that mounts them. It consists of two Pod annotations, whose keys [NamesFor] returns. Package
// client reads and writes them through the Kubernetes API.
//
// The grant annotation holds the desired set of mounts. Writers build it with [Encode] or [Merge],
// and the agent parses it with [Decode]:
//
//	{"hash":"390f038b6f69688e","mounts":[{"allow_exec":true,"kind":"files",
//	 "mode":"rw","source":"home/users/01H-eric","target":"eric","uid":""}]}
//
// The ready annotation holds the [Status] that the agent reports. Parse it with [DecodeStatus], and
// compare its hash with the grant's, because it may still describe the previous set:
//
//	{"failed":{},"hash":"390f038b6f69688e","mounted":["eric"],"state":"ready"}
//
// An invalid entry does not affect the other entries, and is reported as a [Refusal] with a [Code].
// An annotation that cannot be parsed at all is reported under [WholeSet], and the existing mounts
// are kept.
//
// The encoding is canonical, so the same mounts give the same bytes and the same hash in any
// language: compact ASCII JSON with sorted keys, and mounts sorted by target.
//
// The documentation, command help, chart values and metrics are derived from [Kinds] and [Codes].
// The package has no state, imports only the standard library, and is safe for concurrent use.
package grant
