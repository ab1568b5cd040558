// Package credentials serves credentials to the FUSE processes of mounts, using the AWS container
// credentials protocol.
//
// A process is started with AWS_CONTAINER_CREDENTIALS_FULL_URI, a loopback URL that ends in [Path],
// and AWS_CONTAINER_AUTHORIZATION_TOKEN, a token unique to the process. Its SDK sends a GET with
// the bare token in the Authorization header and receives a JSON object with AccessKeyId,
// SecretAccessKey, Token and Expiration. The response is built from the Secret that the grant
// names. Updating the Secret therefore refreshes an existing mount, and credentials never appear in
// arguments, the environment or files.
//
// # Responses
//
//	200  credentials
//	400  the Secret may not be used (code SecretRefused), or its session has
//	     expired (code SessionExpired)
//	403  missing or unknown token; empty body
//	404  unknown path; empty body
//	405  method other than GET; empty body
//	503  the Secret could not be read and no session is cached (code
//	     SecretUnavailable)
//
// The bodies of 400 and 503 are JSON with a code and a message, which SDKs include in their errors.
// SDKs retry on 503 and fail the request on any status below 500.
//
// # Thread groups
//
// A FUSE request names the calling thread by its ID on the node, which the process cannot look up
// from the supervisor's PID namespace. GET [ProcessPath]/TID with the same token returns the thread's
// process ID (Tgid) in decimal, or 404. It uses neither the Secret nor the API server. It is on the
// write path, so only its connections are kept alive.
//
// # When a change takes effect
//
// The served Expiration is at most [Server.Lifetime] ahead, even if the Secret has a later expiry
// or none. SDKs refresh early: the Go SDK on every request during the last 5 minutes, and the
// runtime of Mountpoint for Amazon S3 10 seconds before the expiry. With [DefaultLifetime], the Go
// SDK therefore picks up a rotated Secret within a minute plus the cache TTL of 5 seconds. In a
// session's last minute, and while a Secret is refused, every request rereads the Secret, at most
// once per second. Changing the Secret does not invalidate a session: S3 accepts it until the
// expiry that its issuer set.
//
// While the API server is unreachable, the cached session is served until it expires. While the
// agent is down, a refresh waits in the backlog of the supervisor's listener. A longer Lifetime
// tolerates a longer agent outage, but delays rotation.
package credentials
