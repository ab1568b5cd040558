package objectstore

import (
	"context"
	"math"
	"net/url"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"golang.org/x/sync/errgroup"
)

// PageSize is the number of keys in one page of a listing.
const PageSize = 1000

// Entry is a directory entry from a listing. The zero value means that the name does not exist.
type Entry struct {
	Version
	IsDir    bool
	Modified time.Time
}

// Object is an entry of a recursive listing. Directory markers are objects too.
type Object struct {
	Path string
	Entry
}

func entryOf(o types.Object) Entry {
	return Entry{Version: Version{quoteETag(o.ETag), aws.ToInt64(o.Size)}, Modified: aws.ToTime(o.LastModified)}
}

// listPage returns one page of the keys with a prefix, without hidden objects (see [Source.Hide]).
func (s *Store) listPage(ctx context.Context, keyPrefix, delimiter string, limit int32, token *string) (*s3.ListObjectsV2Output, error) {
	hidden := s.hiddenSources(keyPrefix)
	page, err := s.requestPage(ctx, keyPrefix, delimiter, limit, token)
	if err != nil {
		return nil, err
	}
	if err := s.omitHidden(ctx, page, hidden); err != nil {
		return nil, err
	}
	return page, nil
}

// requestPage returns one page of the keys with a prefix, URL-decoded. It returns errNotS3 if the
// response lacks the mandatory fields, as a proxy's or web server's page does.
func (s *Store) requestPage(ctx context.Context, keyPrefix, delimiter string, limit int32, token *string) (*s3.ListObjectsV2Output, error) {
	in := &s3.ListObjectsV2Input{
		Bucket:            &s.Bucket,
		Prefix:            s.key(keyPrefix),
		MaxKeys:           &limit,
		ContinuationToken: token,
		EncodingType:      types.EncodingTypeUrl,
	}
	if delimiter != "" {
		in.Delimiter = &delimiter
	}
	out, err := s.client.ListObjectsV2(ctx, in)
	if err != nil {
		return nil, err
	}
	if !hasValidPagination(out, token) {
		return nil, errNotS3
	}
	if out.EncodingType == types.EncodingTypeUrl {
		if err := unescapeKeys(out, *in.Prefix); err != nil {
			return nil, errNotS3
		}
	}
	if out.Prefix != nil && *out.Prefix != *in.Prefix {
		return nil, errNotS3
	}
	return out, nil
}

// hasValidPagination reports whether a page says that it is the last one, or has a token that leads to another one.
func hasValidPagination(page *s3.ListObjectsV2Output, token *string) bool {
	switch {
	case page.IsTruncated == nil:
		return false
	case !*page.IsTruncated:
		return true
	case page.NextContinuationToken == nil:
		return false
	}
	return token == nil || *page.NextContinuationToken != *token
}

// unescapeKeys URL-decodes the keys and prefixes of a page in place.
func unescapeKeys(page *s3.ListObjectsV2Output, requestedPrefix string) error {
	var texts []*string
	if aws.ToString(page.Prefix) != requestedPrefix { // SeaweedFS encodes the keys, but not the prefix
		texts = append(texts, page.Prefix)
	}
	for _, object := range page.Contents {
		texts = append(texts, object.Key)
	}
	for _, dir := range page.CommonPrefixes {
		texts = append(texts, dir.Prefix)
	}
	for _, text := range texts {
		if text == nil {
			continue
		}
		decoded, err := url.QueryUnescape(*text)
		if err != nil {
			return err
		}
		*text = decoded
	}
	return nil
}

// listFirst returns a page that starts with the first key that has a prefix, if there is one. It skips empty
// pages, which a versioned bucket with many delete markers can return.
func (s *Store) listFirst(ctx context.Context, keyPrefix, delimiter string) (*s3.ListObjectsV2Output, error) {
	// One page should reach past the hidden objects.
	limit := int32(min(1+len(s.hiddenSources(keyPrefix)), PageSize))
	var token *string
	for {
		page, err := s.listPage(ctx, keyPrefix, delimiter, limit, token)
		if err != nil {
			return nil, err
		}
		isEmpty := len(page.Contents) == 0 && len(page.CommonPrefixes) == 0
		if !isEmpty || !*page.IsTruncated {
			return page, nil
		}
		token = page.NextContinuationToken
	}
}

// AllPages is the limit of [Store.ListDir] with which it always lists the whole directory.
const AllPages = math.MaxInt

// ListDir returns all entries of a directory. If the directory has more than maxPages pages, it returns no entries,
// and complete is false.
func (s *Store) ListDir(dir string, maxPages int) (entries map[string]Entry, complete bool, err error) {
	keyPrefix := keyPrefixOf(dir)
	entries = map[string]Entry{}
	var token *string
	for range maxPages {
		page, err := s.listPage(context.Background(), keyPrefix, "/", PageSize, token)
		if err != nil {
			return nil, false, err
		}
		s.addEntries(entries, keyPrefix, page)
		if !*page.IsTruncated {
			return entries, true, nil
		}
		token = page.NextContinuationToken
	}
	return nil, false, nil
}

// LookUp returns the entry of one name in a directory, as [Store.ListDir] would show it, or the zero Entry.
func (s *Store) LookUp(dir, name string) (Entry, error) {
	keyPrefix := keyPrefixOf(dir)
	var asFile, asDir *s3.ListObjectsV2Output
	group, ctx := errgroup.WithContext(context.Background())
	group.Go(func() (err error) {
		asFile, err = s.listFirst(ctx, keyPrefix+name, "/")
		return err
	})
	group.Go(func() (err error) {
		asDir, err = s.listFirst(ctx, keyPrefix+name+"/", "")
		return err
	})
	if err := group.Wait(); err != nil {
		return Entry{}, err
	}
	if len(asDir.Contents) > 0 {
		return Entry{IsDir: true}, nil
	}
	entries := map[string]Entry{}
	s.addEntries(entries, keyPrefix, asFile)
	return entries[name], nil
}

// keyPrefixOf returns the start of all paths in a directory. It is empty for the root.
func keyPrefixOf(dir string) string { return strings.TrimPrefix(dir+"/", "/") }

// addEntries adds the entries in a page to a map. If a name is both an object and a prefix, the
// directory wins.
func (s *Store) addEntries(entries map[string]Entry, keyPrefix string, page *s3.ListObjectsV2Output) {
	keyPrefix = s.Prefix + keyPrefix
	for _, p := range page.CommonPrefixes {
		name := strings.TrimSuffix(strings.TrimPrefix(aws.ToString(p.Prefix), keyPrefix), "/")
		if IsValidName(name) {
			entries[name] = Entry{IsDir: true}
		}
	}
	for _, o := range page.Contents {
		name := strings.TrimPrefix(aws.ToString(o.Key), keyPrefix)
		if IsValidName(name) && !entries[name].IsDir {
			entries[name] = entryOf(o)
		}
	}
}

// ListTree returns one page of all objects below a directory, including those with invalid names. token
// is nil for the first page, and next is nil after the last.
func (s *Store) ListTree(dir string, token *string) (objects []Object, next *string, err error) {
	keyPrefix := keyPrefixOf(dir)
	page, err := s.listPage(context.Background(), keyPrefix, "", PageSize, token)
	if err != nil {
		return nil, nil, err
	}
	for _, o := range page.Contents {
		if !strings.HasPrefix(aws.ToString(o.Key), s.Prefix+keyPrefix) {
			return nil, nil, errNotS3
		}
		objects = append(objects, Object{Path: strings.TrimPrefix(*o.Key, s.Prefix), Entry: entryOf(o)})
	}
	if *page.IsTruncated {
		next = page.NextContinuationToken
	}
	return objects, next, nil
}

// FirstPath returns the first path that starts with a prefix, or "" if there is none.
func (s *Store) FirstPath(prefix string) (string, error) {
	page, err := s.listFirst(context.Background(), prefix, "")
	if err != nil || len(page.Contents) == 0 {
		return "", err
	}
	return strings.TrimPrefix(aws.ToString(page.Contents[0].Key), s.Prefix), nil
}
