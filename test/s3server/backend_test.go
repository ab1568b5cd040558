package main

import (
	"crypto/md5"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// request sends a signed request, and returns the response's status, headers and body.
func (s *server) request(method, path, body string, headers ...string) (int, http.Header, string) {
	r, err := http.NewRequestWithContext(s.t.Context(), method, s.Endpoint+path, strings.NewReader(body))
	if err != nil {
		s.t.Error(err)
		return 0, nil, ""
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	r.Header.Set("X-Amz-Content-Sha256", "UNSIGNED-PAYLOAD")
	keys := aws.Credentials{AccessKeyID: s.Credentials.AccessKeyID, SecretAccessKey: s.Credentials.SecretAccessKey}
	if err := v4.NewSigner().SignHTTP(s.t.Context(), keys, r, "UNSIGNED-PAYLOAD", "s3", s.Region, time.Now()); err != nil {
		s.t.Error(err)
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Error(err)
		return 0, nil, ""
	}
	defer resp.Body.Close()
	content, err := io.ReadAll(resp.Body)
	if err != nil {
		s.t.Error(err)
	}
	return resp.StatusCode, resp.Header, string(content)
}

func etagOf(content string) string { return fmt.Sprintf(`"%x"`, md5.Sum([]byte(content))) }

func TestConditionsAreObeyed(t *testing.T) {
	s := start(t)
	const from, ifMatch, ifNoneMatch, fromIfMatch = "X-Amz-Copy-Source", "If-Match", "If-None-Match", "X-Amz-Copy-Source-If-Match"
	right, wrong := etagOf("there"), etagOf("other")
	bare := strings.Trim(right, `"`)
	_, _, made := s.request("POST", "/data/there?uploads", "")
	_, id, _ := strings.Cut(made, "<UploadId>")
	id, _, _ = strings.Cut(id, "<")
	upload := "?uploadId=" + id
	for _, c := range []struct {
		method, path string
		headers      []string
		want         int
	}{
		{"GET", "there", []string{ifMatch, right}, 200},
		{"GET", "there", []string{ifMatch, bare, "Range", "bytes=1-2"}, 206},
		{"GET", "there", []string{ifMatch, wrong, "Range", "bytes=1-2"}, 412},
		{"GET", "there", []string{ifNoneMatch, right}, 304},
		{"GET", "none", []string{ifMatch, right}, 404},
		{"HEAD", "there", []string{ifMatch, wrong}, 412},
		{"PUT", "there", []string{ifMatch, right}, 200},
		{"PUT", "there", []string{ifMatch, bare}, 200},
		{"PUT", "there", []string{ifMatch, wrong}, 412},
		{"PUT", "there", []string{ifNoneMatch, "*"}, 412},
		{"PUT", "none", []string{ifMatch, right}, 404},
		{"PUT", "none", []string{ifNoneMatch, "*"}, 200},
		{"DELETE", "there", []string{ifMatch, wrong}, 412},
		{"DELETE", "there", []string{ifMatch, right}, 204},
		{"DELETE", "there", []string{ifMatch, bare}, 204},
		{"DELETE", "none", []string{ifMatch, right}, 204},
		{"PUT", "there", []string{from, "/data/source", ifMatch, right}, 200},
		{"PUT", "there", []string{from, "/data/source", ifMatch, bare, fromIfMatch, etagOf("source")}, 200},
		{"PUT", "there", []string{from, "/data/source", ifMatch, right, fromIfMatch, wrong}, 412},
		{"PUT", "there", []string{from, "/data/source", ifMatch, wrong}, 412},
		{"PUT", "there", []string{from, "/data/source", ifNoneMatch, "*"}, 412},
		{"PUT", "there", []string{from, "/data/source", fromIfMatch, wrong}, 412},
		{"PUT", "there", []string{from, "/data/there", ifMatch, right}, 400},
		{"PUT", "there", []string{from, "/data/there", ifMatch, right, "X-Amz-Metadata-Directive", "REPLACE"}, 200},
		{"PUT", "none", []string{from, "/data/source", ifMatch, right}, 404},
		{"PUT", "none", []string{from, "/data/source", ifNoneMatch, "*"}, 200},
		{"PUT", "none", []string{from, "/data/gone", ifNoneMatch, "*"}, 404},
		{"PUT", "there" + upload + "&partNumber=1", []string{from, "/data/source", fromIfMatch, wrong}, 412},
		{"PUT", "there" + upload + "&partNumber=1", []string{from, "/data/source", fromIfMatch, etagOf("source")}, 200},
		{"POST", "there" + upload, []string{ifMatch, wrong}, 412},
		{"POST", "there" + upload, []string{ifNoneMatch, "*"}, 412},
		{"POST", "there" + upload, []string{ifMatch, right}, 200},
	} {
		s.request("PUT", "/data/there", "there")
		s.request("PUT", "/data/source", "source", "X-Amz-Meta-Of", "source", "Content-Type", "text/x-source")
		s.request("DELETE", "/data/none", "")
		body := ""
		if c.method == "PUT" && c.headers[0] != from {
			body = "new"
		} else if c.method == "POST" {
			body = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>" + etagOf("source") + "</ETag></Part></CompleteMultipartUpload>"
		}
		status, _, text := s.request(c.method, "/data/"+c.path, body, c.headers...)
		if status != c.want {
			t.Errorf("%s %s %q: got %d, want %d: %s", c.method, c.path, c.headers, status, c.want, text)
		}
		if c.headers[0] == from && status == 200 && !strings.Contains(c.path, "?") && c.headers[1] == "/data/source" {
			_, headers, content := s.request("GET", "/data/"+c.path, "")
			if content != "source" || headers.Get("X-Amz-Meta-Of") != "source" || headers.Get("Content-Type") != "text/x-source" {
				t.Errorf("%s %s %q: the copy is %q, %v", c.method, c.path, c.headers, content, headers)
			}
		}
	}
}

func TestAnETagIsOfWhatComesWithIt(t *testing.T) {
	s := start(t)
	contents := map[string]string{} // by ETag
	for i := range 20 {
		content := strings.Repeat(string(rune('a'+i)), 1000+i)
		contents[etagOf(content)] = content
	}
	put := func() {
		for _, content := range contents {
			s.request("PUT", "/data/changes", content)
		}
	}
	put()
	var group sync.WaitGroup
	var done atomic.Bool
	group.Go(func() {
		defer done.Store(true)
		for range 20 {
			put()
		}
	})
	bucket, prefix := "data", "changes"
	for range 3 {
		group.Go(func() {
			for c := s.client(s.Credentials); !done.Load() && !t.Failed(); {
				if _, headers, content := s.request("GET", "/data/changes", ""); contents[headers.Get("ETag")] != content {
					t.Errorf("GET: %.5q has the ETag of %.5q", content, contents[headers.Get("ETag")])
				}
				if _, headers, _ := s.request("HEAD", "/data/changes", ""); fmt.Sprint(len(contents[headers.Get("ETag")])) != headers.Get("Content-Length") {
					t.Error("HEAD: a size of another object")
				}
				list, err := c.ListObjectsV2(t.Context(), &s3.ListObjectsV2Input{Bucket: &bucket, Prefix: &prefix})
				if err != nil || len(list.Contents) != 1 || len(contents[*list.Contents[0].ETag]) != int(*list.Contents[0].Size) {
					t.Errorf("list: a size of another object, or none: %v", err)
				}
			}
		})
	}
	group.Wait()
}

func TestAConditionHoldsWhenTheRequestIsDone(t *testing.T) {
	s := start(t)
	s.request("PUT", "/data/source", "source")
	for range 200 {
		s.request("PUT", "/data/file", "old")
		var group sync.WaitGroup
		group.Go(func() { s.request("DELETE", "/data/file", "", "If-Match", etagOf("old")) })
		group.Go(func() { s.request("PUT", "/data/file", "new") })
		group.Wait()
		if status, _, content := s.request("GET", "/data/file", ""); content != "new" {
			t.Fatalf("the deletion of the old object took the new one: %d, %s", status, content)
		}
		s.request("DELETE", "/data/file", "")
		var won atomic.Int32
		for range 3 {
			group.Go(func() {
				if status, _, _ := s.request("PUT", "/data/file", "", "X-Amz-Copy-Source", "/data/source", "If-None-Match", "*"); status == 200 {
					won.Add(1)
				}
			})
		}
		group.Wait()
		if won.Load() != 1 {
			t.Fatalf("%d copies made an object where there was none", won.Load())
		}
	}
}

func TestAFolderThatGoesIsNoConflict(t *testing.T) {
	s := start(t)
	for range 500 {
		s.request("PUT", "/data/a/b/c/old", "old")
		var group sync.WaitGroup
		group.Go(func() { s.request("DELETE", "/data/a/b/c/old", "") })
		group.Go(func() {
			status, _, text := s.request("PUT", "/data/a/b/c/new", "new")
			if status != 200 && status != 503 {
				t.Errorf("got %d: %s", status, text)
			}
		})
		group.Wait()
		s.request("DELETE", "/data/a/b/c/new", "")
	}
	s.request("PUT", "/data/folder/file", "there")
	if status, _, text := s.request("PUT", "/data/folder", "x"); status != 409 {
		t.Errorf("an object in the place of a directory: got %d: %s", status, text)
	}
}
