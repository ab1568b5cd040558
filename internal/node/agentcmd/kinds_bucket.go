package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/bucket"
)

// bucketSettings are the settings of the kind cloud-storage. bucketRunner adds those that are
// determined at run time.
type bucketSettings struct {
	bucket.Settings

	enabled bool
	caFile  string
}

// bucketOptions returns the options for the supervisor and the bucket processes.
func bucketOptions() []Option {
	return []Option{
		{
			Flag: "supervisor", Env: "DATALAYER_NODE_MOUNT_GATEWAY_SUPERVISOR", Type: "namespace/selector|path",
			Help: "how to find the supervisor: the namespace and label selector of its Pods (mounts/app=supervisor), or the path of its socket",
			set: func(s *settings, v string) error {
				if filepath.IsAbs(v) {
					return parseAbsPath(&s.supervisor, v)
				}
				s.supervisor = v
				namespace, selector, _ := strings.Cut(v, "/")
				if v != "" && (parseLabel(&namespace, namespace) != nil || selector == "") {
					return errors.New("want NAMESPACE/LABEL=VALUE or an absolute path")
				}
				return nil
			},
		},
		{
			Flag: "buckets", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKETS", Default: "false", Type: "true|false",
			Help: "enable the kind cloud-storage; requires the supervisor (--supervisor) and Secrets (--credentials)",
			set:  func(s *settings, v string) error { return parseBool(&s.buckets.enabled, v) },
		},
		{
			Flag: "bucket-program", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_PROGRAM", Default: "/usr/local/bin/node-mounts-s3", Type: "path",
			Help: "filesystem binary for buckets: the built-in one, or mount-s3 (Mountpoint for Amazon S3)",
			set: func(s *settings, v string) error {
				s.buckets.MountS3 = filepath.Base(v) == "mount-s3"
				return parseAbsPath(&s.buckets.Program, v)
			},
		},
		{
			Flag: "bucket-cache", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_CACHE", Default: "1Gi", Type: "size",
			Help: "maximum disk usage of one mount in the supervisor's cache",
			set:  func(s *settings, v string) error { return parseSize(&s.buckets.CacheSize, v, 64<<20) },
		},
		{
			Flag: "bucket-memory", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_MEMORY", Default: "512Mi", Type: "size",
			Help: "memory limit of one mount's process; a process that exceeds it is restarted",
			set:  func(s *settings, v string) error { return parseSize(&s.buckets.Memory, v, 128<<20) },
		},
	}
}

// bucketServerOptions returns the options for connecting to S3 servers.
func bucketServerOptions() []Option {
	return []Option{
		{
			Flag: "bucket-region", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_REGION", Type: "region",
			Help: "default region, for Secrets that specify none; empty detects the region",
			set:  func(s *settings, v string) error { s.buckets.Region = v; return nil },
		},
		{
			Flag: "bucket-endpoint", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_ENDPOINT", Type: "url",
			Help: "default S3 endpoint, for Secrets that specify none; empty means Amazon S3",
			set:  func(s *settings, v string) error { s.buckets.EndpointURL = v; return nil },
		},
		{
			Flag: "bucket-path-style", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_PATH_STYLE", Default: "true", Type: "true|false",
			Help: "use path-style URLs (endpoint/bucket), as most other servers require; ignored for Amazon's endpoints",
			set:  func(s *settings, v string) error { return parseBool(&s.buckets.PathStyle, v) },
		},
		{
			Flag: "bucket-insecure", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_INSECURE", Default: "false", Type: "true|false",
			Help: "allow Secrets to specify an endpoint without TLS",
			set:  func(s *settings, v string) error { return parseBool(&s.buckets.Endpoints.Insecure, v) },
		},
		{
			Flag: "bucket-allow", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_ALLOW", Type: "list",
			Help: "hosts, or host:port, that Secrets may specify as endpoint although their address is denied",
			set: func(s *settings, v string) error {
				s.buckets.Endpoints.Allow = splitList(strings.ToLower(v))
				return nil
			},
		},
		{
			Flag: "bucket-deny", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_DENY", Type: "list",
			Help: "addresses and CIDRs that Secrets may not specify as endpoint, in addition to loopback, link-local, metadata services, the API server and the node",
			set:  func(s *settings, v string) error { return parseNetworks(&s.buckets.Endpoints.Deny, v) },
		},
		{
			Flag: "bucket-proxy", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_PROXY", Type: "url", Sensitive: true,
			Help: "proxy for all S3 requests, http:// or https://; not supported with mount-s3",
			set:  func(s *settings, v string) error { return parseProxy(&s.buckets.Proxy, v) },
		},
		{
			Flag: "bucket-ca-file", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_CA_FILE", Type: "path",
			Help: "PEM certificates to trust for S3 endpoints in addition to the system's; read at startup",
			set:  func(s *settings, v string) error { return optional(parseAbsPath, &s.buckets.caFile, v) },
		},
	}
}

func (s settings) bucketRunner(ctx context.Context, endpoint *credentials.Endpoint) (*bucket.Runner, error) {
	denied, err := clusterAddresses(ctx, lookupHost)
	if err != nil {
		return nil, withHint(err, "check that cluster DNS works on this node")
	}
	set := s.buckets.Settings
	set.EvictionThreshold = s.evictionThreshold
	set.Endpoints.Deny = slices.Concat(set.Endpoints.Deny, denied)
	if s.buckets.caFile != "" {
		if set.CA, err = os.ReadFile(s.buckets.caFile); err != nil {
			return nil, withHint(fmt.Errorf("read --bucket-ca-file: %w", err), "check the path, or unset it")
		}
	}
	if err := set.Validate(); err != nil {
		return nil, usageError(err, "see the flags that begin with --bucket")
	}
	return &bucket.Runner{Settings: set, Credentials: endpoint}, nil
}
