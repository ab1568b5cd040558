package storetest

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/xml"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/ports"
)

// Region is that of the S3 servers.
const Region = "us-east-1"

const (
	keyIDKey     = "AWS_ACCESS_KEY_ID"
	secretKeyKey = "AWS_SECRET_ACCESS_KEY"
)

// S3 is a Server that speaks S3.
type S3 struct{ Server }

// newS3 chooses the key of a server. Garage prescribes its format.
func newS3(port string) *S3 {
	return &S3{Server{
		Endpoint: "http://127.0.0.1:" + port,
		secret:   map[string]string{keyIDKey: "GK" + strings.Repeat("1", 24), secretKeyKey: strings.Repeat("2", 64)},
		url: func(endpoint, prefix string) string {
			return fmt.Sprintf("s3://%s?endpoint=%s&region=%s&use_path_style=true", path.Join(Bucket, prefix), endpoint, Region)
		},
	}}
}

// StartMinIO starts MinIO.
func StartMinIO(t testing.TB) *S3 {
	t.Helper()
	port := ports.Reserve(t)
	s := newS3(port)
	dir := t.TempDir()
	minio := command(dir, assets.Path(t, "minio", "bin/minio"), "server", "--address", "127.0.0.1:"+port, filepath.Join(dir, "data"))
	minio.Env = append(minio.Env, "MINIO_BROWSER=off", "MINIO_UPDATE=off",
		"MINIO_ROOT_USER="+s.secret[keyIDKey], "MINIO_ROOT_PASSWORD="+s.secret[secretKeyKey])
	start(t, minio)
	s.createBucket(t)
	return s
}

// StartGarage starts Garage, which accepts a conditional write and ignores the condition.
func StartGarage(t testing.TB) *S3 {
	t.Helper()
	port := ports.Reserve(t)
	s := newS3(port)
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "garage.toml"), fmt.Appendf(nil, `
metadata_dir = "%[1]s/meta"
data_dir = "%[1]s/data"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:%[2]s"
rpc_public_addr = "127.0.0.1:%[2]s"
rpc_secret = "%[3]s"
[s3_api]
s3_region = "%[4]s"
api_bind_addr = "127.0.0.1:%[5]s"
`, dir, ports.Reserve(t), strings.Repeat("3", 64), Region, port), 0o600))
	garage := assets.Path(t, "garage", "bin/garage")
	start(t, command(dir, garage, "--config", "garage.toml", "server"))

	// The first commands fail until the server listens.
	run := func(args ...string) (output []byte) {
		await.Within(startTimeout).Every(pollInterval).NoError(t, "garage "+args[0], func() (err error) {
			output, err = command(dir, garage, append([]string{"--config", "garage.toml"}, args...)...).Output()
			return err
		})
		return output
	}
	run("status")
	node, _, _ := strings.Cut(string(run("node", "id", "--quiet")), "@")
	run("layout", "assign", "--zone", "test", "--capacity", "10G", node)
	run("layout", "apply", "--version", "1")
	run("key", "import", "--yes", s.secret[keyIDKey], s.secret[secretKeyKey])
	run("key", "allow", "--create-bucket", s.secret[keyIDKey])
	s.createBucket(t)
	return s
}

// createBucket returns when the server accepts data, which can be later than it accepts buckets.
func (s *S3) createBucket(t testing.TB) {
	t.Helper()
	await.Within(startTimeout).Every(pollInterval).NoError(t, "the server accepts an object", func() error {
		_, _ = s.request("s3", http.MethodPut, "/"+Bucket, nil) // an earlier attempt may have created it
		_, err := s.request("s3", http.MethodPut, "/"+Bucket+"/ready", []byte("ready"))
		return err
	})
	s.Do(t, http.MethodDelete, "/"+Bucket+"/ready", nil)
}

// Do sends a request with all rights, and returns the body of the response. target is an escaped path with a query.
func (s *S3) Do(t testing.TB, method, target string, body []byte) []byte {
	t.Helper()
	response, err := s.request("s3", method, target, body)
	must(t, err)
	return response
}

// Get returns the content of an object whose key needs no escaping. Errors: fs.ErrNotExist.
func (s *S3) Get(key string) ([]byte, error) {
	return s.request("s3", http.MethodGet, "/"+Bucket+"/"+key, nil)
}

// Keys returns the keys that start with prefix, of which there may be 1,000.
func (s *S3) Keys(t testing.TB, prefix string) []string {
	t.Helper()
	var listing struct {
		Keys []string `xml:"Contents>Key"`
	}
	must(t, xml.Unmarshal(s.Do(t, http.MethodGet, "/"+Bucket+"?list-type=2&prefix="+url.QueryEscape(prefix), nil), &listing))
	return listing.Keys
}

// Session returns the data of a Secret with new credentials from MinIO's STS. They are valid for an hour, and have the
// rights of an IAM policy, or all if that is empty.
func (s *S3) Session(t testing.TB, policy string) map[string]string {
	t.Helper()
	form := url.Values{"Action": {"AssumeRole"}, "Version": {"2011-06-15"}, "DurationSeconds": {"3600"}}
	if policy != "" {
		form.Set("Policy", policy)
	}
	body, err := s.request("sts", http.MethodPost, "/", []byte(form.Encode()))
	must(t, err)
	var session struct {
		KeyID  string `xml:"AssumeRoleResult>Credentials>AccessKeyId"`
		Secret string `xml:"AssumeRoleResult>Credentials>SecretAccessKey"`
		Token  string `xml:"AssumeRoleResult>Credentials>SessionToken"`
	}
	must(t, xml.Unmarshal(body, &session))
	return map[string]string{keyIDKey: session.KeyID, secretKeyKey: session.Secret, "AWS_SESSION_TOKEN": session.Token}
}

// request signs a request with Signature Version 4, and sends it.
func (s *S3) request(service, method, target string, body []byte) ([]byte, error) {
	request, err := http.NewRequest(method, s.Endpoint+target, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if service == "sts" {
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	const signedHeaders = "host;x-amz-content-sha256;x-amz-date"
	now := time.Now().UTC().Format("20060102T150405Z")
	digest := fmt.Sprintf("%x", sha256.Sum256(body))
	query := strings.ReplaceAll(request.URL.Query().Encode(), "+", "%20")
	canonical := fmt.Sprintf("%s\n%s\n%s\nhost:%s\nx-amz-content-sha256:%s\nx-amz-date:%s\n\n%s\n%s",
		method, request.URL.EscapedPath(), query, request.URL.Host, digest, now, signedHeaders, digest)
	scope := path.Join(now[:8], Region, service, "aws4_request")
	key := []byte("AWS4" + s.secret[secretKeyKey])
	for step := range strings.SplitSeq(scope, "/") {
		key = sign(key, step)
	}
	signature := sign(key, fmt.Sprintf("AWS4-HMAC-SHA256\n%s\n%s\n%x", now, scope, sha256.Sum256([]byte(canonical))))
	request.Header.Set("X-Amz-Date", now)
	request.Header.Set("X-Amz-Content-Sha256", digest)
	request.Header.Set("Authorization", fmt.Sprintf("AWS4-HMAC-SHA256 Credential=%s/%s, SignedHeaders=%s, Signature=%x",
		s.secret[keyIDKey], scope, signedHeaders, signature))
	return send(request)
}

func sign(key []byte, text string) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(text))
	return mac.Sum(nil)
}
