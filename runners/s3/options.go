package main

import (
	"errors"
	"flag"
	"net/url"
	"strings"
)

type options struct {
	fuseFD              int
	bucket, prefix      string // prefix is "" or ends in "/"
	region, endpointURL string
	pathStyle           bool
	uid, gid            uint
	cacheDir            string
	cacheSize           int64
	caFile              string
	proxy               *url.URL
}

// parseFlags parses and validates the command line.
func parseFlags(args []string) (options, error) {
	var o options
	flags := flag.NewFlagSet("node-mounts-s3", flag.ContinueOnError)
	flags.IntVar(&o.fuseFD, "fuse-fd", 0, "the file `descriptor` of /dev/fuse for a mount that has no server yet")
	flags.StringVar(&o.bucket, "bucket", "", "the bucket's `name`")
	flags.StringVar(&o.prefix, "prefix", "", "serve the keys that begin with this `prefix` and a slash")
	flags.StringVar(&o.region, "region", "", "the bucket's `region`; detected from the server's response if empty")
	flags.StringVar(&o.endpointURL, "endpoint-url", "", "the `URL` of an S3 server other than AWS")
	flags.BoolVar(&o.pathStyle, "path-style", false, "address the bucket as ENDPOINT/BUCKET instead of BUCKET.ENDPOINT")
	flags.UintVar(&o.uid, "uid", 0, "the user `ID` that owns all files")
	flags.UintVar(&o.gid, "gid", 0, "the group `ID` that owns all files")
	flags.StringVar(&o.cacheDir, "cache-dir", "", "the `directory` that buffers written files until they are uploaded")
	flags.Int64Var(&o.cacheSize, "cache-size", 1<<30, "the size limit of --cache-dir in `bytes`, including files that are open for writing")
	flags.StringVar(&o.caFile, "ca-file", "", "trust the certificates in this `file` (PEM) in addition to the system's")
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
	if o.prefix = strings.Trim(o.prefix, "/"); o.prefix == "" {
		return o, nil
	}
	err = checkPrefix(o.prefix)
	o.prefix += "/"
	return o, err
}

// parseProxy parses a proxy URL. Its error omits the URL, which may contain a password.
func parseProxy(text string) (*url.URL, error) {
	if text == "" {
		return nil, nil
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, exitErrorf(exitUsage, "NODE_MOUNTS_S3_PROXY is not an http or https URL")
	}
	return u, nil
}
