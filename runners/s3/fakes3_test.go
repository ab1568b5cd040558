package main

import (
	"bytes"
	"crypto/md5"
	"crypto/rand"
	"encoding/xml"
	"errors"
	"fmt"
	"html"
	"io"
	"io/fs"
	"maps"
	mathrand "math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

// fakeS3 is a flat bucket, as on AWS. A file and a directory can have the same name, which test/s3server
// cannot represent because it keeps objects in real directories.
type fakeS3 struct {
	mu      sync.Mutex
	objects map[string]fakeObject
	uploads map[string]map[string][]byte
	plain   bool // it does not support conditional writes
	// completed counts the multipart uploads that became objects.
	completed int
	fault     atomic.Pointer[http.HandlerFunc] // serves requests instead, see disturb
}

type fakeObject struct {
	content []byte
	etag    string
	at      time.Time
	writer  string
}

func startFakeS3(t *testing.T) (*server, *fakeS3) {
	t.Helper()
	f := &fakeS3{objects: map[string]fakeObject{}, uploads: map[string]map[string][]byte{}}
	server := httptest.NewServer(f)
	t.Cleanup(server.Close)
	s := startServer(t)
	s.Endpoint = server.URL
	return s, f
}

func (f *fakeS3) object(key string) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	o, there := f.objects[key]
	if !there {
		return nil, fs.ErrNotExist
	}
	return o.content, nil
}

// keys returns the sorted keys with a prefix.
func (f *fakeS3) keys(prefix string) []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f.objects)), func(key string) bool { return !strings.HasPrefix(key, prefix) })
}

// intercept lets a handler serve all further requests, except those of a mount's probe.
func (f *fakeS3) intercept(handler http.HandlerFunc) {
	var fault http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		if isProbeKey(path.Base(r.URL.Path)) {
			f.serve(w, r)
		} else {
			handler(w, r)
		}
	}
	f.fault.Store(&fault)
}

func (f *fakeS3) refuse(w http.ResponseWriter, status int, code string) {
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
}

func (f *fakeS3) holds(w http.ResponseWriter, r *http.Request, key string) bool {
	is, there := f.objects[key]
	match, none := strings.Trim(r.Header.Get("If-Match"), `"`), r.Header.Get("If-None-Match")
	switch {
	case f.plain && r.Method != http.MethodGet && match+none != "":
		f.refuse(w, 501, "NotImplemented")
	case match != "" && !there:
		f.refuse(w, 404, "NoSuchKey")
	case match != "" && match != strings.Trim(is.etag, `"`), none == "*" && there:
		f.refuse(w, 412, "PreconditionFailed")
	default:
		return true
	}
	return false
}

// reset leaves the bucket with one empty object.
func (f *fakeS3) reset(key string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.objects)
	f.put(key, nil, "")
}

// put is called with mu held, or before the first request.
func (f *fakeS3) put(key string, content []byte, writer string) string {
	etag := fmt.Sprintf(`"%x"`, md5.Sum(content))
	f.objects[key] = fakeObject{content, etag, time.Now(), writer}
	return etag
}

func (f *fakeS3) completedUploads() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.completed
}

func (f *fakeS3) openUploads() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.uploads)
}

// disturb makes a share of the requests be throttled, or lose their connection before or after they are
// executed.
func (f *fakeS3) disturb(random *mathrand.Rand) (end func()) {
	kind, share := random.IntN(3), []float64{0.1, 0.5, 1}[random.IntN(3)]
	perRequest := newSharedRand(random.Uint64())
	var fault http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		switch {
		case perRequest.Float64() >= share:
			f.serve(w, r)
		case kind == 0:
			f.slowDown(w, r)
		case kind == 1:
			f.serve(httptest.NewRecorder(), r)
			fallthrough
		default:
			panic(http.ErrAbortHandler)
		}
	}
	f.fault.Store(&fault)
	return func() { f.fault.Store(nil) }
}

func (f *fakeS3) slowDown(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	f.refuse(w, http.StatusServiceUnavailable, "SlowDown")
}

func (f *fakeS3) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if fault := f.fault.Load(); fault != nil {
		(*fault)(w, r)
	} else {
		f.serve(w, r)
	}
}

func (f *fakeS3) serve(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	w.Header().Set("X-Amz-Request-Id", "1")
	f.mu.Lock()
	defer f.mu.Unlock()
	query := r.URL.Query()
	key := strings.TrimPrefix(strings.TrimPrefix(r.URL.Path, "/"+bucketName), "/")
	writer := r.Header.Get("X-Amz-Meta-Node-Mounts-Writer")
	switch {
	case query.Get("list-type") == "2":
		f.list(w, query)
	case r.Method == http.MethodPost && query.Has("uploads"):
		id := rand.Text()
		f.uploads[id] = map[string][]byte{"": []byte(writer)}
		fmt.Fprintf(w, "<InitiateMultipartUploadResult><UploadId>%s</UploadId></InitiateMultipartUploadResult>", id)
	case query.Has("uploadId"):
		u := f.uploads[query.Get("uploadId")]
		switch {
		case u == nil:
			f.refuse(w, 404, "NoSuchUpload")
		case r.Header.Get("X-Amz-Copy-Source") != "":
			var first, last int
			_, _ = fmt.Sscanf(r.Header.Get("X-Amz-Copy-Source-Range"), "bytes=%d-%d", &first, &last)
			if source, ok := f.copySource(w, r); ok {
				u[query.Get("partNumber")] = source.content[first : last+1]
				fmt.Fprintf(w, `<CopyPartResult><ETag>"%x"</ETag></CopyPartResult>`, md5.Sum(source.content[first:last+1]))
			}
		case r.Method == http.MethodPut:
			u[query.Get("partNumber")] = body
			w.Header().Set("ETag", fmt.Sprintf(`"%x"`, md5.Sum(body)))
		case r.Method == http.MethodDelete:
			delete(f.uploads, query.Get("uploadId"))
			w.WriteHeader(http.StatusNoContent)
		case f.holds(w, r, key):
			var all []byte
			for i := 1; i < len(u); i++ {
				all = append(all, u[fmt.Sprint(i)]...)
			}
			delete(f.uploads, query.Get("uploadId"))
			etag := f.put(key, all, string(u[""]))
			f.completed++
			fmt.Fprintf(w, "<CompleteMultipartUploadResult><ETag>%s</ETag></CompleteMultipartUploadResult>", etag)
		}
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
		is, there := f.objects[key]
		if !there {
			if r.Method == http.MethodHead {
				w.WriteHeader(http.StatusNotFound)
				return
			}
			f.refuse(w, 404, "NoSuchKey")
			return
		}
		if !f.holds(w, r, key) {
			return
		}
		r.Header.Del("If-Match")
		w.Header().Set("ETag", is.etag)
		if is.writer != "" {
			w.Header().Set("X-Amz-Meta-Node-Mounts-Writer", is.writer)
		}
		f.mu.Unlock() // as on S3, a slow download delays no other request
		defer f.mu.Lock()
		http.ServeContent(w, r, "", is.at, bytes.NewReader(is.content))
	case r.Method == http.MethodPut && r.Header.Get("X-Amz-Copy-Source") != "":
		if is, ok := f.copySource(w, r); ok && f.holds(w, r, key) {
			fmt.Fprintf(w, "<CopyObjectResult><ETag>%s</ETag></CopyObjectResult>", f.put(key, is.content, is.writer))
		}
	case r.Method == http.MethodPut:
		if f.holds(w, r, key) {
			w.Header().Set("ETag", f.put(key, body, writer))
		}
	case r.Method == http.MethodDelete:
		if _, there := f.objects[key]; there && !f.holds(w, r, key) {
			return
		}
		delete(f.objects, key)
		w.WriteHeader(http.StatusNoContent)
	default:
		w.WriteHeader(http.StatusNotImplemented)
	}
}

func (f *fakeS3) copySource(w http.ResponseWriter, r *http.Request) (fakeObject, bool) {
	from, _ := url.PathUnescape(r.Header.Get("X-Amz-Copy-Source"))
	is, there := f.objects[strings.TrimPrefix(strings.TrimPrefix(from, "/"), bucketName+"/")]
	switch match := r.Header.Get("X-Amz-Copy-Source-If-Match"); {
	case !there:
		f.refuse(w, 404, "NoSuchKey")
	case match != "" && match != is.etag:
		f.refuse(w, 412, "PreconditionFailed")
	default:
		return is, true
	}
	return is, false
}

func (f *fakeS3) list(w http.ResponseWriter, query url.Values) {
	prefix, delimiter, after := query.Get("prefix"), query.Get("delimiter"), query.Get("continuation-token")
	limit, encode := 1000, url.QueryEscape
	if !query.Has("encoding-type") {
		encode = html.EscapeString
	}
	_, _ = fmt.Sscan(query.Get("max-keys"), &limit)
	text, last, count, more := "", after, 0, false
	for _, key := range slices.Sorted(maps.Keys(f.objects)) {
		rest, begins := strings.CutPrefix(key, prefix)
		if !begins {
			continue
		}
		name := key
		if i := strings.Index(rest, delimiter); delimiter != "" && i >= 0 {
			name = prefix + rest[:i+1]
		}
		if name <= last && last != "" {
			continue
		}
		if count == limit {
			more = true
			break
		}
		count, last = count+1, name
		if name != key || delimiter != "" && strings.HasSuffix(rest, delimiter) {
			text += "<CommonPrefixes><Prefix>" + encode(name) + "</Prefix></CommonPrefixes>"
			continue
		}
		o := f.objects[key]
		text += fmt.Sprintf("<Contents><Key>%s</Key><ETag>%s</ETag><Size>%d</Size><LastModified>%s</LastModified></Contents>",
			encode(key), strings.ReplaceAll(o.etag, `"`, "&quot;"), len(o.content), o.at.UTC().Format("2006-01-02T15:04:05.000Z"))
	}
	if more {
		text += "<NextContinuationToken>"
		var b strings.Builder
		_ = xml.EscapeText(&b, []byte(last))
		text += b.String() + "</NextContinuationToken>"
	}
	fmt.Fprintf(w, "<ListBucketResult><EncodingType>%s</EncodingType><IsTruncated>%t</IsTruncated>%s</ListBucketResult>", query.Get("encoding-type"), more, text)
}

func TestUploadsWorkOnAServerWithoutConditionalWrites(t *testing.T) {
	s, f := startFakeS3(t)
	f.plain = true
	m := start(t, s, startEndpoint(t, s.Credentials))
	m.write("file", "content")
	m.write("file", "other content")
	if got, err := f.object("file"); string(got) != "other content" {
		t.Errorf("it has %q, %v", got, err)
	}
}

func TestAServerThatRejectsConditionalDeletesStillGetsConditionalUploads(t *testing.T) {
	m, _ := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		hasCondition := r.Header.Get("If-Match")+r.Header.Get("If-None-Match") != ""
		if r.Method == http.MethodDelete && hasCondition {
			f.refuse(w, http.StatusNotImplemented, "NotImplemented")
			return
		}
		if r.Method == http.MethodPut && !hasCondition {
			t.Errorf("%s is stored over whatever another Pod has put there", r.URL.Path)
		}
		f.ServeHTTP(w, r)
	}, "old")
	must(t, m.shell("rm old; mkdir lock; echo new >file"))
}

func TestAServerThatRejectsSomeConditionsIsNotTrustedWithTheOthers(t *testing.T) {
	m, _ := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		f.plain = true
		if r.Method == http.MethodDelete {
			r.Header.Del("If-Match")
		}
		f.ServeHTTP(w, r)
		if _, err := f.object("b"); err == nil && r.Method == http.MethodPut {
			f.put("a", []byte("newer"), "") // between the copy and the removal
		}
	}, "a")
	must(t, os.Rename(m.path("a"), m.path("b")))
	if got := m.names(""); got != "a b" {
		t.Errorf("there are %q", got)
	}
}

// SeaweedFS omits the quotes in its response to a copy.
func TestAnETagWithoutQuotesIsTheSameVersion(t *testing.T) {
	m, _ := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		resp := httptest.NewRecorder()
		f.ServeHTTP(resp, r)
		maps.Copy(w.Header(), resp.Header())
		w.WriteHeader(resp.Code)
		_, _ = strings.NewReplacer(`"`, "", "&quot;", "").WriteString(w, resp.Body.String())
	}, "listed")
	m.wantContent("listed", "work")
	must(t, m.shell("echo hello >new; mv new renamed"))
	m.wantContent("renamed", "hello\n")
}

// A directory hides a file of its name.
func TestMkdirFailsOnAFileThatAnotherNodeJustCreated(t *testing.T) {
	s, _ := startFakeS3(t)
	e := startEndpoint(t, s.Credentials)
	a, b := start(t, s, e), start(t, s, e)
	a.names("")
	b.write("results", "a day's work")
	if err := os.Mkdir(a.path("results"), 0o755); !errors.Is(err, fs.ErrExist) {
		t.Errorf("mkdir: %v", err)
	}
	b.wantContent("results", "a day's work")
}

// A job writes its output for hours, and another node creates a directory of that name.
func TestAFileHiddenByADirectoryAppearsWhenTheDirectoryIsMoved(t *testing.T) {
	s, _ := startFakeS3(t)
	a, b := startWithShortTTL(t, s), startWithShortTTL(t, s)
	f, err := os.Create(b.path("results"))
	must(t, err)
	_, err = f.WriteString("a day's work")
	must(t, err)
	must(t, os.Mkdir(a.path("results"), 0o755))
	a.write("results/other", "of another node")
	must(t, f.Close())
	await.Expiry(afterTTL)
	b.wantContent("results/other", "of another node")
	must(t, b.shell("mv results folder"))
	b.wantContent("results", "a day's work")
	b.wantContent("folder/other", "of another node")
}
