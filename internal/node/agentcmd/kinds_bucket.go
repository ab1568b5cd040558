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

// bucketSettings are the settings of the kind cloud-storage. What the agent finds out,
// bucketRunner adds.
type bucketSettings struct {
	bucket.Settings

	enabled bool
	caFile  string
}

// bucketOptions say where the supervisor of the node is, whether buckets are served, and how.
func bucketOptions() []Option {
	return []Option{
		{
			Flag: "supervisor", Env: "DATALAYER_NODE_MOUNT_GATEWAY_SUPERVISOR", Type: "namespace/selector|path",
			Help: "the supervisor that runs filesystem processes: the namespace and the labels of its Pods (mounts/app=supervisor), or the path of its socket",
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
			Help: "serve the kind cloud-storage; needs the supervisor (--supervisor) and Secrets (--credentials)",
			set:  func(s *settings, v string) error { return parseBool(&s.buckets.enabled, v) },
		},
		{
			Flag: "bucket-program", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_PROGRAM", Default: "/usr/local/bin/node-mounts-s3", Type: "path",
			Help: "what serves a bucket as a filesystem: the built-in program, or mount-s3 (Mountpoint for Amazon S3)",
			set: func(s *settings, v string) error {
				s.buckets.MountS3 = filepath.Base(v) == "mount-s3"
				return parseAbsPath(&s.buckets.Program, v)
			},
		},
		{
			Flag: "bucket-cache", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_CACHE", Default: "1Gi", Type: "size",
			Help: "how much of the supervisor's disk one mount may take for what is read and written",
			set:  func(s *settings, v string) error { return parseSize(&s.buckets.CacheSize, v, 64<<20) },
		},
		{
			Flag: "bucket-memory", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_MEMORY", Default: "512Mi", Type: "size",
			Help: "how much memory the process of one mount may take before it is ended and started anew",
			set:  func(s *settings, v string) error { return parseSize(&s.buckets.Memory, v, 128<<20) },
		},
	}
}

// bucketServerOptions say which servers of buckets are reached, and how.
func bucketServerOptions() []Option {
	return []Option{
		{
			Flag: "bucket-region", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_REGION", Type: "region",
			Help: "region of buckets whose Secret names none; empty: it is detected",
			set:  func(s *settings, v string) error { s.buckets.Region = v; return nil },
		},
		{
			Flag: "bucket-endpoint", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_ENDPOINT", Type: "url",
			Help: "S3 endpoint of buckets whose Secret names none; empty: Amazon's",
			set:  func(s *settings, v string) error { s.buckets.EndpointURL = v; return nil },
		},
		{
			Flag: "bucket-path-style", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_PATH_STYLE", Default: "true", Type: "true|false",
			Help: "ask for endpoint/bucket instead of bucket.endpoint, as most servers other than Amazon's want it; Amazon's are asked in their own way",
			set:  func(s *settings, v string) error { return parseBool(&s.buckets.PathStyle, v) },
		},
		{
			Flag: "bucket-insecure", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_INSECURE", Default: "false", Type: "true|false",
			Help: "let a Secret name an endpoint without TLS",
			set:  func(s *settings, v string) error { return parseBool(&s.buckets.Endpoints.Insecure, v) },
		},
		{
			Flag: "bucket-allow", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_ALLOW", Type: "list",
			Help: "hosts, or host:port, that a Secret may name as endpoint although their address is refused",
			set: func(s *settings, v string) error {
				s.buckets.Endpoints.Allow = splitList(strings.ToLower(v))
				return nil
			},
		},
		{
			Flag: "bucket-deny", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_DENY", Type: "list",
			Help: "addresses and networks that a Secret may not name as endpoint, beside loopback, link-local, metadata services, the API server and the node",
			set:  func(s *settings, v string) error { return parseNetworks(&s.buckets.Endpoints.Deny, v) },
		},
		{
			Flag: "bucket-proxy", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_PROXY", Type: "url", Sensitive: true,
			Help: "proxy for all requests to buckets, http:// or https://; mount-s3 uses none",
			set:  func(s *settings, v string) error { return parseProxy(&s.buckets.Proxy, v) },
		},
		{
			Flag: "bucket-ca-file", Env: "DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_CA_FILE", Type: "path",
			Help: "certificates in PEM that endpoints are trusted by beside the system's; read when the agent starts",
			set:  func(s *settings, v string) error { return optional(parseAbsPath, &s.buckets.caFile, v) },
		},
	}
}

func (s settings) bucketRunner(ctx context.Context, endpoint *credentials.Endpoint) (*bucket.Runner, error) {
	denied, err := clusterAddresses(ctx, lookupHost)
	if err != nil {
		return nil, withHint(err, "see whether the cluster's DNS answers on this node")
	}
	set := s.buckets.Settings
	set.Owner = s.owner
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
