package objectstore

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
)

// Hide makes the Store act as if the object were already deleted: [Store.Head] and listings omit it, and a write
// that expects no object replaces it. A program must not come to rely on an object that a retry will delete.
// Hide sends no request, and does not wait for one.
func (src *Source) Hide() {
	src.store.mu.Lock()
	defer src.store.mu.Unlock()
	src.isHidden = true
}

// hidesObject reports whether the Source is hidden and its object may still exist. Store.mu must be held.
func (src *Source) hidesObject() bool { return src.isHidden && !src.ended }

// hiddenSource returns the Source that hides the object of a path, or nil. Call it before sending the request whose
// response will be filtered: the object may be deleted, and its Source gone, by the time that response arrives.
func (s *Store) hiddenSource(relPath string) *Source {
	s.mu.Lock()
	defer s.mu.Unlock()
	if source := s.sources[relPath]; source != nil && source.hidesObject() {
		return source
	}
	return nil
}

// hiddenSources returns the Sources that hide objects under a prefix. The result is indexed by key.
func (s *Store) hiddenSources(keyPrefix string) map[string]*Source {
	s.mu.Lock()
	defer s.mu.Unlock()
	hidden := map[string]*Source{}
	for relPath, source := range s.sources {
		if source.hidesObject() && strings.HasPrefix(relPath, keyPrefix) {
			hidden[s.Prefix+relPath] = source
		}
	}
	return hidden
}

// omitHidden removes the hidden objects from a page, and the directories that have no other objects.
func (s *Store) omitHidden(ctx context.Context, page *s3.ListObjectsV2Output, hidden map[string]*Source) error {
	page.Contents = slices.DeleteFunc(page.Contents, func(o types.Object) bool {
		source := hidden[aws.ToString(o.Key)]
		return source != nil && source.recognizeListed(entryOf(o))
	})
	affectedDirs := ancestorsOf(hidden)
	var visibleDirs []types.CommonPrefix
	for _, dir := range page.CommonPrefixes {
		if key := aws.ToString(dir.Prefix); affectedDirs[key] {
			first, err := s.listFirst(ctx, strings.TrimPrefix(key, s.Prefix), "")
			if err != nil {
				return fmt.Errorf("list a directory that has the old name of a rename: %w", err)
			}
			if len(first.Contents) == 0 {
				continue
			}
		}
		visibleDirs = append(visibleDirs, dir)
	}
	page.CommonPrefixes = visibleDirs
	return nil
}

// ancestorsOf returns each prefix of the keys that ends in a slash.
func ancestorsOf(sources map[string]*Source) map[string]bool {
	dirs := map[string]bool{}
	for key := range sources {
		for i, char := range key {
			if char == '/' {
				dirs[key[:i+1]] = true
			}
		}
	}
	return dirs
}

// overwrite runs a write to the path of a hidden Source. expected is the version that [Store.Head] reports, which
// omits the hidden object. write is called with the version that the server really has.
// If the write fails, the object stays hidden, and is deleted later.
func (src *Source) overwrite(expected Version, write func(Version) error) error {
	isCurrent, err := src.isCurrent()
	switch {
	case err != nil:
		return err
	case !isCurrent:
		return write(expected)
	case expected.ETag != "":
		return ErrReplaced
	}
	err = write(src.version)
	src.store.mu.Lock()
	defer src.store.mu.Unlock()
	if err == nil {
		src.ended = true
	} else if IsInDoubt(err) {
		src.lateWritesEnd = time.Now().Add(src.store.InDoubtWindow)
	}
	return err
}

// isInventedMarker reports whether a version is one that SeaweedFS invents for a directory without a marker.
// No condition matches it.
func isInventedMarker(relPath string, version Version) bool {
	return strings.HasSuffix(relPath, "/") && strings.HasSuffix(version.ETag, `-0"`)
}

// isInventedForHidden reports whether the server has invented a marker only because of hidden objects.
func (s *Store) isInventedForHidden(marker string) (bool, error) {
	if len(s.hiddenSources(marker)) == 0 {
		return false, nil
	}
	current, _, err := s.stat(marker)
	if err != nil || !isInventedMarker(marker, current.Version) {
		return false, err
	}
	first, err := s.FirstPath(marker)
	return first == "", err
}
