package objectstore

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

const (
	// TempDir is the hidden directory of temporary objects. It is at the top of the prefix, so that a
	// lifecycle rule can expire what a lost node leaves there.
	TempDir = ".node-mounts-tmp"
	// recordPrefix starts the names of the files in Config.StateDir that each hold a Temporary.
	recordPrefix = "upload-"
)

// Temporary is an incomplete multipart upload, or a hidden object. It is billed until it is removed.
type Temporary struct {
	Path     string `json:"path"`
	UploadID string `json:"id,omitempty"` // "" for an object

	store *Store
	// recordFile is the file in Config.StateDir from which the next process learns to remove the Temporary. It is ""
	// if the next process must not do that.
	recordFile string
}

func (s *Store) newTemporary(relPath, uploadID string) *Temporary {
	t := &Temporary{Path: relPath, UploadID: uploadID, store: s, recordFile: filepath.Join(s.StateDir, recordPrefix+rand.Text())}
	if record, err := json.Marshal(t); err == nil {
		_ = os.WriteFile(t.recordFile, record, 0o600) // a full disk must not prevent the upload that frees it
	}
	return t
}

// NewTemporary reserves a new path in TempDir, for [Temporary.Put].
func (s *Store) NewTemporary() *Temporary { return s.newTemporary(TempDir+"/part-"+rand.Text(), "") }

// SharedTemporary returns a Temporary with a fixed name, for an object that other processes look for and that outlives
// this process.
func (s *Store) SharedTemporary(name string) *Temporary {
	return &Temporary{Path: TempDir + "/" + name, store: s}
}

// Put uploads the object. It may be repeated with the same content. It cannot be canceled, because the
// server could still execute it after [Remove].
func (t *Temporary) Put(content *io.SectionReader) (Version, error) {
	return t.store.putObject(context.Background(), t.Path, content, nil, condition{})
}

// maxGetSize is how many bytes [Temporary.Get] reads at most.
const maxGetSize = 1 << 10

// Get downloads a small object, and returns its time in whole seconds. If the object does not exist, both results are zero.
func (t *Temporary) Get() (content string, modified time.Time, err error) {
	s := t.store
	out, err := s.client.GetObject(context.Background(), &s3.GetObjectInput{Bucket: &s.Bucket, Key: s.key(t.Path)})
	if codeOf(err) == "NoSuchKey" {
		return "", time.Time{}, nil
	}
	if err != nil {
		return "", time.Time{}, err
	}
	defer out.Body.Close()
	body, err := io.ReadAll(io.LimitReader(out.Body, maxGetSize))
	if err != nil {
		return "", time.Time{}, err
	}
	return string(body), aws.ToTime(out.LastModified), nil
}

// Remove aborts uploads and deletes objects. Those for which that fails are left to [Store.RemoveAbandoned].
func Remove(all ...*Temporary) {
	_ = ForEach(all, func(t *Temporary) error {
		t.remove()
		return nil
	})
}

func (t *Temporary) remove() {
	s := t.store
	ctx := context.Background()
	err := RetryIdempotent(func() error {
		if t.UploadID == "" {
			return s.deleteObject(ctx, t.Path, condition{})
		}
		_, err := s.client.AbortMultipartUpload(ctx, &s3.AbortMultipartUploadInput{Bucket: &s.Bucket, Key: s.key(t.Path), UploadId: &t.UploadID})
		return err
	})
	isGone := err == nil || codeOf(err) == "NoSuchUpload" || codeOf(err) == "NoSuchKey"
	if isGone || IsAccessDenied(err) { // a retry would be denied too
		t.removeRecord()
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.abandoned = append(s.abandoned, t)
}

// removeRecord ignores errors: a record that stays costs the next process only a needless request.
func (t *Temporary) removeRecord() { _ = os.Remove(t.recordFile) }

// loadAbandoned adopts what an earlier process has recorded in StateDir.
func (s *Store) loadAbandoned() {
	entries, _ := os.ReadDir(s.StateDir) // the caller reports an unusable directory
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), recordPrefix) {
			continue
		}
		t := &Temporary{store: s, recordFile: filepath.Join(s.StateDir, entry.Name())}
		record, err := os.ReadFile(t.recordFile)
		if err != nil {
			continue
		}
		if err := json.Unmarshal(record, t); err != nil {
			continue // a full disk or a crash has left it incomplete
		}
		s.abandoned = append(s.abandoned, t)
	}
}

// RemoveAbandoned removes the temporaries of an earlier process, and those for which [Remove] failed.
func (s *Store) RemoveAbandoned() {
	s.mu.Lock()
	abandoned := s.abandoned
	s.abandoned = nil
	s.mu.Unlock()
	Remove(abandoned...)
}
