package gitserver

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"path"
	"strings"
	"sync"
	"sync/atomic"
)

// LFS serves the downloads of the Git LFS batch API, as the handler HTTPS.LFS.
type LFS struct {
	// Password, if set, is required for the batch API.
	Password string
	// DownloadURL, if set, replaces the server's own address in those of the downloads.
	DownloadURL string
	// Downloads counts the requests for content, and Credentials those of them with an Authorization header.
	Downloads, Credentials atomic.Int64

	objects sync.Map // by OID
}

// Pointer returns the pointer to content, and serves the content served for it.
func (l *LFS) Pointer(content, served string) string {
	oid := fmt.Sprintf("%x", sha256.Sum256([]byte(content)))
	if served != "" {
		l.objects.Store(oid, served)
	}
	return fmt.Sprintf("version https://git-lfs.github.com/spec/v1\noid sha256:%s\nsize %d\n", oid, len(content))
}

func (l *LFS) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodGet {
		l.Downloads.Add(1)
		l.Credentials.Add(int64(len(r.Header["Authorization"])))
		content, _ := l.objects.Load(path.Base(r.URL.Path))
		_, _ = fmt.Fprint(w, content)
		return
	}
	if _, password, _ := r.BasicAuth(); l.Password != "" && password != l.Password {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}
	var batch struct {
		Objects []map[string]any `json:"objects"`
	}
	if json.NewDecoder(r.Body).Decode(&batch) != nil || !strings.HasSuffix(r.URL.Path, ".git/info/lfs/objects/batch") {
		w.WriteHeader(http.StatusUnprocessableEntity)
		return
	}
	for _, o := range batch.Objects {
		if _, exists := l.objects.Load(o["oid"]); !exists {
			o["error"] = map[string]any{"code": http.StatusNotFound}
			continue
		}
		href := fmt.Sprint(cmp.Or(l.DownloadURL, "https://"+r.Host), "/info/lfs/content/", o["oid"])
		o["actions"] = map[string]any{"download": map[string]any{"href": href}}
	}
	_ = json.NewEncoder(w).Encode(batch)
}
