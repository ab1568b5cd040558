package main

import (
	"errors"
	"flag"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// idleTimeout is the IdleTimeout of objectstore.Config.
const idleTimeout = 10 * time.Second

// Tests shorten these; see objectstore.Config.
var (
	writeTimeout    = time.Minute
	throttleTimeout = time.Minute
	inDoubtWindow   = time.Minute
)

// credentialTimeout limits a request to the credential endpoint. Tests lengthen it.
var credentialTimeout = objectstore.CredentialTimeout

// options holds the flags and the environment of the daemon. parseFlags describes each field.
type options struct {
	store               objectstore.Config
	fuseFD              int
	readOnly, anonymous bool
	uid, gid            uint
	cacheDir            string
	cacheSize           int64
	evictionThreshold   diskspace.Threshold
	processes           *processResolver
}

// parseFlags parses and validates the command line.
func parseFlags(args []string) (options, error) {
	o := options{store: objectstore.Config{
		IdleTimeout: idleTimeout, WriteTimeout: writeTimeout, ThrottleTimeout: throttleTimeout, InDoubtWindow: inDoubtWindow,
	}}
	flags := flag.NewFlagSet("node-mounts-s3", flag.ContinueOnError)
	flags.IntVar(&o.fuseFD, "fuse-fd", 0, "the file `descriptor` of /dev/fuse for a mount that has no server yet")
	flags.StringVar(&o.store.Bucket, "bucket", "", "the bucket's `name`")
	flags.StringVar(&o.store.Prefix, "prefix", "", "serve the keys that begin with this `prefix` and a slash")
	flags.StringVar(&o.store.Region, "region", "", "the bucket's `region`; detected from the server's response if empty")
	flags.StringVar(&o.store.EndpointURL, "endpoint-url", "", "the `URL` of an S3 server other than AWS")
	flags.BoolVar(&o.store.PathStyle, "path-style", false, "address the bucket as ENDPOINT/BUCKET instead of BUCKET.ENDPOINT")
	flags.UintVar(&o.uid, "uid", 0, "the user `ID` that owns all files")
	flags.UintVar(&o.gid, "gid", 0, "the group `ID` that owns all files")
	flags.StringVar(&o.cacheDir, "cache-dir", "", "the `directory` that buffers written files and caches read ones")
	flags.Int64Var(&o.cacheSize, "cache-size", 1<<30, "the size limit of --cache-dir in `bytes`; larger files are streamed")
	flags.IntVar((*int)(&o.evictionThreshold), "eviction-threshold", 0, "leave this `percent` of the disk of --cache-dir free, plus a margin; 0 allows filling it")
	flags.StringVar(&o.store.CAFile, "ca-file", "", "trust the certificates in this `file` (PEM) in addition to the system's")
	flags.BoolVar(&o.readOnly, "read-only", false, "refuse changes, and trust listings and versions for a minute")
	flags.BoolVar(&o.anonymous, "anonymous", false, "send unsigned requests, to a public bucket")
	flags.StringVar(&o.store.KMSKeyID, "sse-kms-key-id", "", "encrypt new objects with the KMS key of this `ID`")
	flags.BoolVar(&o.store.RequesterPays, "requester-pays", false, "accept the charges of a Requester Pays bucket")
	err := flags.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		return o, exitErrorf(exitUsage, "the node agent starts this program; see its README to run it by hand")
	}
	if err != nil {
		return o, exitErrorf(exitUsage, "%v", err)
	}
	for _, name := range []string{"fuse-fd", "bucket", "uid", "gid", "cache-dir"} {
		if value := flags.Lookup(name).Value.String(); value == "" || value == "0" {
			return o, exitErrorf(exitUsage, "--%s is required and must not be 0", name)
		}
	}
	o.store.StateDir = o.cacheDir
	o.store.Prefix = strings.Trim(o.store.Prefix, "/")
	if o.store.Prefix == "" {
		return o, nil
	}
	if err := objectstore.CheckPrefix(o.store.Prefix); err != nil {
		return o, err
	}
	o.store.Prefix += "/"
	return o, nil
}

// readEnvironment adds the options that may contain secrets, and so cannot be flags.
func (o *options) readEnvironment() (err error) {
	token := os.Getenv("AWS_CONTAINER_AUTHORIZATION_TOKEN")
	if !o.anonymous {
		o.store.Credentials = objectstore.EndpointCredentials(os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI"), token, credentialTimeout)
	}
	o.processes = newProcessResolver(os.Getenv("NODE_MOUNTS_PROCESS_URI"), token)
	o.store.Proxy, err = parseProxy(os.Getenv("NODE_MOUNTS_S3_PROXY"))
	return err
}

// parseProxy parses a proxy URL. Its error omits the URL, which may contain a password.
func parseProxy(text string) (*url.URL, error) {
	if text == "" {
		return nil, nil
	}
	proxy, err := url.Parse(text)
	if err != nil || !isHTTP(proxy) {
		return nil, exitErrorf(exitUsage, "NODE_MOUNTS_S3_PROXY is not an http or https URL")
	}
	return proxy, nil
}

func isHTTP(address *url.URL) bool {
	hasScheme := address.Scheme == "http" || address.Scheme == "https"
	return hasScheme && address.Host != ""
}
