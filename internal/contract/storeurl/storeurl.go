// Package storeurl parses the URL of a store in a bucket. It imports no cloud SDK, so the agent can use it.
package storeurl

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
)

// Scheme selects the API of a bucket.
type Scheme string

// The schemes are those of gocloud.dev/blob.
const (
	S3    Scheme = "s3"
	GCS   Scheme = "gs"
	Azure Scheme = "azblob"
)

// URL names a store. It holds no credential, so it may be logged.
type URL struct {
	Scheme Scheme
	// Bucket is the name of the bucket, or of Azure's container.
	Bucket string
	// Prefix is the store's directory in the bucket, without a slash at either end. It may be empty.
	Prefix string
	// Endpoint replaces the cloud's own server, unless it is empty. For Azure it includes the account.
	Endpoint string
	// Region and UsePathStyle apply to S3.
	Region       string
	UsePathStyle bool
	// StorageAccount is set for Azure.
	StorageAccount string
}

const (
	paramEndpoint       = "endpoint"
	paramRegion         = "region"
	paramUsePathStyle   = "use_path_style"
	paramStorageAccount = "storage_account"
)

// parameters returns the parameters that a URL with this scheme may have, or none if the scheme is unknown.
func (s Scheme) parameters() []string {
	switch s {
	case S3:
		return []string{paramEndpoint, paramRegion, paramUsePathStyle}
	case GCS:
		return []string{paramEndpoint}
	case Azure:
		return []string{paramEndpoint, paramStorageAccount}
	}
	return nil
}

// maxPrefix leaves room for the store's own names in a key of 1,024 bytes.
const maxPrefix = 512

var (
	bucketName = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{1,220}[a-z0-9]$`)
	// No cloud and no driver escapes these characters, so a key is the same for every program.
	prefixSegment = regexp.MustCompile(`^[A-Za-z0-9._-]*[A-Za-z0-9_-]$`)
	regionName    = regexp.MustCompile(`^[A-Za-z0-9_-]{0,63}$`)
	accountName   = regexp.MustCompile(`^[a-z0-9]{3,24}$`)
)

// IsURL reports whether text is meant as a URL, and not as the name of a directory.
func IsURL(text string) bool { return strings.Contains(text, "://") }

// Parse parses one of these:
//
//	s3://BUCKET[/PREFIX][?region=&endpoint=&use_path_style=]
//	gs://BUCKET[/PREFIX][?endpoint=]
//	azblob://CONTAINER[/PREFIX]?storage_account=[&endpoint=]
//
// Its errors quote nothing of text, which may hold a credential by mistake.
func Parse(text string) (URL, error) {
	u, err := parse(text)
	if err != nil {
		return URL{}, fmt.Errorf("the store's URL is invalid: %w", err)
	}
	return u, nil
}

// ParseOptional parses a store's URL, and returns the zero URL for an empty text.
func ParseOptional(text string) (URL, error) {
	if text == "" {
		return URL{}, nil
	}
	return Parse(text)
}

func parse(text string) (URL, error) {
	location, query, _ := strings.Cut(text, "?")
	scheme, rest, _ := strings.Cut(location, "://")
	bucket, prefix, _ := strings.Cut(strings.TrimSuffix(rest, "/"), "/")
	u := URL{Scheme: Scheme(scheme), Bucket: bucket, Prefix: prefix}
	switch {
	case u.Scheme.parameters() == nil:
		return u, errors.New("it must start with s3://, gs:// or azblob://")
	case strings.Contains(rest, "@"):
		return u, errors.New("it must not hold credentials, because it appears in logs")
	case !bucketName.MatchString(bucket):
		return u, errors.New("the bucket's name must have at least 3 lowercase letters, digits, '.', '_' or '-'; name a server with ?endpoint=")
	case strings.HasSuffix(rest, "//") || !isValidPrefix(prefix):
		return u, fmt.Errorf("the prefix may have %d letters, digits, '.', '_', '-' and single slashes, and no part of it may end in '.'", maxPrefix)
	}
	err := u.setParameters(query)
	return u, err
}

func isValidPrefix(prefix string) bool {
	if prefix == "" {
		return true
	}
	isInvalid := func(segment string) bool { return !prefixSegment.MatchString(segment) }
	return len(prefix) <= maxPrefix && !slices.ContainsFunc(strings.Split(prefix, "/"), isInvalid)
}

func (u *URL) setParameters(query string) error {
	values, err := url.ParseQuery(query)
	if err != nil {
		return errors.New("its parameters must have the form NAME=VALUE&NAME=VALUE")
	}
	known := u.Scheme.parameters()
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if !slices.Contains(known, name) {
			return fmt.Errorf("%s:// has no other parameters than %s, and none for credentials", u.Scheme, strings.Join(known, ", "))
		}
		if len(values[name]) > 1 || values.Get(name) == "" {
			return fmt.Errorf("%s must have exactly one value", name)
		}
	}
	u.Endpoint = strings.TrimRight(values.Get(paramEndpoint), "/")
	u.Region = values.Get(paramRegion)
	u.StorageAccount = values.Get(paramStorageAccount)
	pathStyle := values.Get(paramUsePathStyle)
	u.UsePathStyle = pathStyle == "true"
	switch {
	case !slices.Contains([]string{"", "true", "false"}, pathStyle):
		return errors.New("use_path_style must be true or false")
	case !regionName.MatchString(u.Region):
		return errors.New("region must be a name such as eu-west-1")
	case u.Scheme == Azure && !accountName.MatchString(u.StorageAccount):
		return errors.New("azblob:// needs ?storage_account= with 3 to 24 lowercase letters and digits")
	case values.Has(paramEndpoint) && !isValidEndpoint(u.Endpoint):
		return errors.New("endpoint must have the form https://HOST[:PORT][/PATH] or http://HOST[:PORT][/PATH], without credentials or parameters")
	}
	return nil
}

func isValidEndpoint(text string) bool {
	endpoint, err := url.Parse(text)
	if err != nil || strings.ContainsAny(text, "@?#") {
		return false
	}
	isHTTP := endpoint.Scheme == "https" || endpoint.Scheme == "http"
	return isHTTP && endpoint.Hostname() != ""
}

// String returns a text that Parse turns into u.
func (u URL) String() string {
	values := url.Values{paramEndpoint: {u.Endpoint}, paramRegion: {u.Region}, paramStorageAccount: {u.StorageAccount}}
	maps.DeleteFunc(values, func(_ string, value []string) bool { return value[0] == "" })
	if u.UsePathStyle {
		values.Set(paramUsePathStyle, "true")
	}
	if len(values) == 0 {
		return u.Location()
	}
	// A query may have these two characters as they are, which keeps an endpoint readable.
	return u.Location() + "?" + strings.NewReplacer("%3A", ":", "%2F", "/").Replace(values.Encode())
}

// Location returns the URL without its parameters, for messages.
func (u URL) Location() string {
	return string(u.Scheme) + "://" + path.Join(u.Bucket, u.Prefix)
}

// OverlapMessage explains to a tenant why a bucket mount that overlaps the store is refused.
const OverlapMessage = "the source overlaps the store of workspaces and snapshots, which no grant may mount: use another bucket, or a prefix beside the store's"

// Overlaps reports whether a bucket grant with this source, BUCKET[/PREFIX], contains the store or lies in it. It
// compares neither schemes nor endpoints: one server has many addresses, and Google's buckets also speak S3. The zero
// URL overlaps nothing.
func (u URL) Overlaps(source string) bool {
	// Some servers ignore case, and some resolve "." and "..".
	mounted := strings.ToLower(path.Clean("/"+source)) + "/"
	store := strings.ToLower(path.Join("/", u.Bucket, u.Prefix)) + "/"
	isNested := strings.HasPrefix(mounted, store) || strings.HasPrefix(store, mounted)
	return u.Bucket != "" && isNested
}
