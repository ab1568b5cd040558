package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/storetest"
	"github.com/datalayer/node-mounts/test/textlog"
)

var allStores = flag.Bool("all-stores", false, "also test on MinIO, Garage and SeaweedFS, as `make stores` does")

// realStore is a running S3 implementation with one bucket. Tests reach it only through its API.
type realStore struct {
	*server
	name    string
	version string // as the table of stores shows it
	sdk     *s3.Client
}

// forEachStore runs a subtest on versitygw, and on the other stores with -all-stores.
func forEachStore(t *testing.T, test func(*testing.T, *realStore)) {
	stores := []struct {
		name  string
		start func(*testing.T) (s *server, version string)
	}{
		{"versitygw", startVersityGW},
		{"MinIO", startMinIO},
		{"Garage", startGarage},
		{"SeaweedFS", startSeaweedFS},
	}
	if !*allStores {
		stores = stores[:1]
	}
	for _, each := range stores {
		t.Run(each.name, func(t *testing.T) {
			s, version := each.start(t)
			test(t, &realStore{server: s, name: each.name, version: version, sdk: s.sdkClient()})
		})
	}
}

func startVersityGW(t *testing.T) (*server, string) {
	return startServer(t), "(with our additions for copies and deletes)"
}

// newStoreServer chooses the address and key of a store.
func newStoreServer(t *testing.T) (s *server, port string) {
	port = ports.Reserve(t)
	return &server{
		t: t, Endpoint: "http://127.0.0.1:" + port, Region: "us-east-1",
		Credentials: credentials{AccessKeyID: "GK" + strings.Repeat("1", 24), SecretAccessKey: strings.Repeat("2", 64)},
	}, port
}

func startMinIO(t *testing.T) (*server, string) {
	return withBucket(t, storetest.StartMinIO(t)), storeVersion(t, "minio")
}

func startGarage(t *testing.T) (*server, string) {
	return withBucket(t, storetest.StartGarage(t)), storeVersion(t, "garage")
}

// withBucket creates the bucket of these tests on a server that has just started.
func withBucket(t *testing.T, started *storetest.S3) *server {
	secret := started.Secret()
	s := &server{
		t: t, Endpoint: started.Endpoint, Region: storetest.Region,
		Credentials: credentials{AccessKeyID: secret["AWS_ACCESS_KEY_ID"], SecretAccessKey: secret["AWS_SECRET_ACCESS_KEY"]},
	}
	createStoreBucket(t, s)
	return s
}

func startSeaweedFS(t *testing.T) (*server, string) {
	s, port := newStoreServer(t)
	dir := t.TempDir()
	args := []string{
		"server", "-dir", dir, "-ip", "127.0.0.1", "-ip.bind", "127.0.0.1", "-master.telemetry=false",
		"-master.raftHashicorp", "-master.electionTimeout=1s", // the default election takes 15 s
		"-master.volumeSizeLimitMB=256", "-volume.max=100",
		"-s3", "-s3.port", port, "-s3.port.iceberg=0",
		"-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock",
	}
	for _, part := range []string{"master", "volume", "filer", "s3"} {
		if part != "s3" {
			args = append(args, "-"+part+".port", ports.Reserve(t))
		}
		grpc := ports.Reserve(t)
		args = append(args, "-"+part+".port.grpc", grpc)
		t.Cleanup(func() { _ = os.Remove("/tmp/seaweedfs-" + part + "-grpc-" + grpc + ".sock") }) // no flag moves it
	}
	weed := storeCommand(dir, assets.Path(t, "seaweedfs", "bin/weed"), args...)
	weed.Env = append(weed.Env, "AWS_ACCESS_KEY_ID="+s.Credentials.AccessKeyID, "AWS_SECRET_ACCESS_KEY="+s.Credentials.SecretAccessKey)
	startStoreProcess(t, weed)
	createStoreBucket(t, s)
	return s, storeVersion(t, "seaweedfs")
}

func storeCommand(dir, program string, args ...string) *exec.Cmd {
	command := exec.Command(program, args...)
	command.Dir, command.Env = dir, []string{"HOME=" + dir, "TMPDIR=" + dir, "PATH=" + os.Getenv("PATH")}
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

// storeVersion returns up to three components of a package's version. It asks conda's records,
// because this build of Garage reports only a commit.
func storeVersion(t *testing.T, pkg string) string {
	t.Helper()
	records, _ := filepath.Glob(assets.Path(t, pkg, "conda-meta", pkg+"-*.json"))
	if len(records) != 1 {
		t.Fatalf("got the records %q for %s, want one", records, pkg)
	}
	return regexp.MustCompile(`\d+(\.\d+){0,2}`).FindString(filepath.Base(records[0]))
}

func startStoreProcess(t *testing.T, command *exec.Cmd) {
	t.Helper()
	output := &textlog.Log{}
	command.Stdout, command.Stderr = output, output
	must(t, command.Start())
	t.Cleanup(func() {
		_ = command.Process.Kill()
		_ = command.Wait()
		if text := output.String(); t.Failed() {
			t.Logf("the end of the store's log:\n%s", text[max(0, len(text)-2000):])
		}
	})
}

// storePollInterval is long, because each check of a real store starts a program or sends several requests.
const storePollInterval = 100 * time.Millisecond

// createStoreBucket returns when the store accepts data, which can be later than it accepts buckets.
func createStoreBucket(t *testing.T, s *server) {
	t.Helper()
	client, name, key := s.sdkClient(), aws.String(bucketName), aws.String("ready")
	await.Within(testTimeout).Every(storePollInterval).NoError(t, "the store accepts an object", func() error {
		_, _ = client.CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: name}) // an earlier attempt may have created it
		_, err := client.PutObject(t.Context(), &s3.PutObjectInput{Bucket: name, Key: key, Body: bytes.NewReader(pattern(1 << 20))})
		return err
	})
}

// sdkClient returns a client that keeps as many connections as it uses.
func (s *server) sdkClient() *s3.Client {
	return s3.New(s3.Options{
		BaseEndpoint: &s.Endpoint, Region: s.Region, UsePathStyle: true,
		HTTPClient:                 awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) { t.MaxIdleConnsPerHost = 100 }),
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenRequired,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenRequired,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: s.Credentials.AccessKeyID, SecretAccessKey: s.Credentials.SecretAccessKey}, nil
		}),
	})
}

// reverseProxy forwards requests to the server. It keeps their Host header, which is signed.
func (s *server) reverseProxy() http.Handler {
	host := strings.TrimPrefix(s.Endpoint, "http://")
	forward := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = "http", host
			r.Out.Header.Del("Expect")
		},
		Transport: &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 100},
		ErrorLog:  log.New(io.Discard, "", 0), // clients cancel their read-ahead
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Otherwise an early response closes the request's body while it is being forwarded.
		_ = http.NewResponseController(w).EnableFullDuplex()
		forward.ServeHTTP(w, r)
	})
}

// storePrefix is the part of a store's bucket that one test uses.
type storePrefix struct {
	*realStore
	t      *testing.T
	prefix string // ends in "/"
}

func (s *realStore) newPrefix(t *testing.T) storePrefix {
	return storePrefix{s, t, regexp.MustCompile(`\W+`).ReplaceAllString(t.Name(), "-") + "/"}
}

func (p storePrefix) mount(args ...string) *mount {
	p.t.Helper()
	return start(p.t, p.server, startEndpoint(p.t, p.Credentials), append([]string{"--prefix", p.prefix}, args...)...)
}

func (p storePrefix) upload(key string, content []byte) error {
	_, err := p.sdk.PutObject(p.t.Context(), &s3.PutObjectInput{Bucket: aws.String(bucketName), Key: aws.String(p.prefix + key), Body: bytes.NewReader(content)})
	return err
}

// beginUpload starts a multipart upload, and returns the function that completes it.
func (p storePrefix) beginUpload(key, content string) (complete func() error) {
	p.t.Helper()
	ctx, name, fullKey, number := p.t.Context(), aws.String(bucketName), aws.String(p.prefix+key), aws.Int32(1)
	created, err := p.sdk.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{Bucket: name, Key: fullKey})
	must(p.t, err)
	uploaded, err := p.sdk.UploadPart(ctx, &s3.UploadPartInput{Bucket: name, Key: fullKey, UploadId: created.UploadId, PartNumber: number, Body: strings.NewReader(content)})
	must(p.t, err)
	return func() error {
		_, err := p.sdk.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{
			Bucket: name, Key: fullKey, UploadId: created.UploadId,
			MultipartUpload: &types.CompletedMultipartUpload{Parts: []types.CompletedPart{{PartNumber: number, ETag: uploaded.ETag}}},
		})
		return err
	}
}

func (p storePrefix) download(key string) ([]byte, error) {
	out, err := p.sdk.GetObject(p.t.Context(), &s3.GetObjectInput{Bucket: aws.String(bucketName), Key: aws.String(p.prefix + key)})
	if err != nil {
		return nil, err
	}
	defer out.Body.Close()
	return io.ReadAll(out.Body)
}

func (p storePrefix) wantObject(key, want string) {
	p.t.Helper()
	if got, err := p.download(key); err != nil || string(got) != want {
		p.t.Errorf("the object %q has %d bytes, ending in %q (%v); want %d, ending in %q",
			key, len(got), got[max(0, len(got)-20):], err, len(want), want[max(0, len(want)-20):])
	}
}

// listKeys returns all keys in the store's order, including directory markers.
func (p storePrefix) listKeys() (keys []string) {
	p.t.Helper()
	pages := s3.NewListObjectsV2Paginator(p.sdk, &s3.ListObjectsV2Input{Bucket: aws.String(bucketName), Prefix: &p.prefix})
	for pages.HasMorePages() {
		page, err := pages.NextPage(p.t.Context())
		must(p.t, err)
		for _, each := range page.Contents {
			keys = append(keys, strings.TrimPrefix(*each.Key, p.prefix))
		}
	}
	return keys
}

// pendingUploads returns the keys of incomplete multipart uploads. It lists the whole bucket,
// because MinIO accepts only a complete key as the prefix.
func (p storePrefix) pendingUploads() (keys []string) {
	p.t.Helper()
	out, err := p.sdk.ListMultipartUploads(p.t.Context(), &s3.ListMultipartUploadsInput{Bucket: aws.String(bucketName)})
	must(p.t, err)
	for _, each := range out.Uploads {
		if key, ok := strings.CutPrefix(*each.Key, p.prefix); ok {
			keys = append(keys, key)
		}
	}
	return keys
}

func isProbeKey(key string) bool { return strings.HasPrefix(key, ".node-mounts-probe-") }

// wantNoLeftovers checks for probe keys and multipart uploads, which a mount may remove in the background.
func (p storePrefix) wantNoLeftovers() {
	p.t.Helper()
	await.Within(testTimeout).Every(storePollInterval).NoError(p.t, "the mounts clean up", func() error {
		if keys := p.pendingUploads(); len(keys) > 0 {
			return fmt.Errorf("multipart uploads are left: %q", keys)
		}
		for _, key := range p.listKeys() {
			if isProbeKey(key) {
				return fmt.Errorf("the probe key %q is left", key)
			}
		}
		return nil
	})
}
