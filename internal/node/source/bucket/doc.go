// Package bucket builds the arguments, environment and file descriptors of the FUSE process that
// serves an S3 bucket. It does not start the process.
//
// Two programs are supported: the built-in one (runners/s3), and Mountpoint for Amazon S3
// (mount-s3) 1.24.0 or newer. Both receive the FUSE device as file descriptor 3 and inherit no
// environment. They are not started with the AWS keys, but with a URL and a token with which to
// fetch them (see package awscreds).
//
// # Endpoints
//
// A Secret may specify an S3 endpoint, and Secrets are written by tenants. The process runs in the
// supervisor's network, not the tenant's, so it must not give access to services that are reachable
// only from there. An endpoint from a Secret must therefore use https and must not be a loopback,
// link-local, metadata service or API server address; see [EndpointPolicy].
//
// Only the text of the URL is checked. The process resolves host names itself, for each connection,
// and a name can resolve to any address. Three things limit that risk: the NetworkPolicy of the
// process's Pod, the need for a valid TLS certificate for the name, and that the tenant sees a
// response only if it is an S3 response.
package bucket
