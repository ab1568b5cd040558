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

// parseFlags takes the flags that the supervisor starts this program with.
func parseFlags(args []string) (options, error) {
	var o options
	flags := flag.NewFlagSet("node-mounts-s3", flag.ContinueOnError)
	flags.IntVar(&o.fuseFD, "fuse-fd", 0, "the `descriptor` of /dev/fuse, of a mount that has no server yet")
	flags.StringVar(&o.bucket, "bucket", "", "the bucket's `name`")
	flags.StringVar(&o.prefix, "prefix", "", "serve the keys that begin with this `prefix` and a slash")
	flags.StringVar(&o.region, "region", "", "the bucket's `region`; without it, the one that the server names")
	flags.StringVar(&o.endpointURL, "endpoint-url", "", "the `URL` of an S3 server other than AWS")
	flags.BoolVar(&o.pathStyle, "path-style", false, "ask ENDPOINT/BUCKET, not BUCKET.ENDPOINT")
	flags.UintVar(&o.uid, "uid", 0, "the owner of everything, a `number`")
	flags.UintVar(&o.gid, "gid", 0, "the group of everything, a `number`")
	flags.StringVar(&o.cacheDir, "cache-dir", "", "the `folder` in which written files are collected until they are closed")
	flags.Int64Var(&o.cacheSize, "cache-size", 1<<30, "`bytes` that the folder may take, what is open for writing included")
	flags.StringVar(&o.caFile, "ca-file", "", "trust the certificates in this `file` (PEM) beside the system's")
	err := flags.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		return o, exitErrorf(exitUsage, "the agent starts this program; its README says how to do that by hand")
	}
	if err != nil {
		return o, exitErrorf(exitUsage, "%v", err)
	}
	for _, name := range []string{"fuse-fd", "bucket", "uid", "gid", "cache-dir"} {
		if value := flags.Lookup(name).Value.String(); value == "" || value == "0" {
			return o, exitErrorf(exitUsage, "--%s is missing, or 0", name)
		}
	}
	if o.prefix = strings.Trim(o.prefix, "/"); o.prefix == "" {
		return o, nil
	}
	err = checkPrefix(o.prefix)
	o.prefix += "/"
	return o, err
}

// parseProxy never repeats what it was given: there may be a password in it.
func parseProxy(text string) (*url.URL, error) {
	if text == "" {
		return nil, nil
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, exitErrorf(exitUsage, "NODE_MOUNTS_S3_PROXY is no http or https URL")
	}
	return u, nil
}
