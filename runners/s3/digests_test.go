package main

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
)

// The network changes one byte of the first attempt to send each object or part. Like S3, the server notices that only
// if the request has a Content-MD5.
func TestAnUploadThatIsCorruptedInTransitIsSentAgain(t *testing.T) {
	for name, size := range map[string]int{"one request": 1 << 10, "parts": 5 << 20} {
		t.Run(name, func(t *testing.T) {
			s, f := startFakeS3(t)
			m := startWithSmallParts(t, s, startEndpoint(t, s.Credentials), streamCache, cacheDir(t))
			before := f.completedUploads() // of the probe
			var corrupted sync.Map         // by URL
			f.intercept(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				if r.Method == http.MethodPut && len(body) > 0 {
					if _, isRepeated := corrupted.LoadOrStore(r.URL.String(), true); !isRepeated {
						body[0]++
					}
				}
				sum := md5.Sum(body)
				if want := r.Header.Get("Content-MD5"); want != "" && want != base64.StdEncoding.EncodeToString(sum[:]) {
					f.refuse(w, http.StatusBadRequest, "BadDigest")
					return
				}
				r.Body = io.NopCloser(bytes.NewReader(body))
				f.serve(w, r)
			})
			if err := m.shell(fmt.Sprintf("yes | head -c %d | dd of=new bs=1M", size)); err != nil {
				t.Fatal(err)
			}
			if stored, err := f.object("new"); string(stored) != strings.Repeat("y\n", size/2) {
				t.Errorf("the object has %d bytes, and starts with %.4q: %v", len(stored), stored, err)
			}
			if isMultipart := f.completedUploads() > before; isMultipart != (name == "parts") {
				t.Errorf("a multipart upload was used: %t", isMultipart)
			}
		})
	}
}
