package e2e_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
)

const (
	// The lab and the machine share their network, and containerd accepts plain HTTP on localhost.
	registryHost, publicRegistryHost = "localhost:5000", "localhost:5001"
	registryUser, registryPassword   = "ada", "correct-horse"
)

// startRegistries serves one set of images with a password at registryHost, and without one at publicRegistryHost.
// The registries run in the lab, and so survive a reboot.
func startRegistries(t *testing.T) {
	t.Helper()
	dir := t.TempDir()
	hash, err := bcrypt.GenerateFromPassword([]byte(registryPassword), bcrypt.MinCost)
	must(t, err)
	must(t, os.WriteFile(dir+"/htpasswd", fmt.Appendf(nil, "%s:%s\n", registryUser, hash), 0o600))
	runtime.LockOSThread() // Pdeathsig follows this thread, which another goroutine could end
	t.Cleanup(runtime.UnlockOSThread)
	for host, auth := range map[string]string{registryHost: "auth: {htpasswd: {realm: test, path: " + dir + "/htpasswd}}", publicRegistryHost: ""} {
		config := filepath.Join(dir, host+".yaml")
		must(t, os.WriteFile(config, fmt.Appendf(nil, "version: 0.1\nstorage: {filesystem: {rootdirectory: %s/data}}\nhttp: {addr: %q}\n%s\n", dir, host, auth), 0o600))
		cmd := exec.CommandContext(t.Context(), assets.Path(t, "registry", "usr/bin/docker-registry"), "serve", config)
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		must(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() }) // killed by its context
		must(t, node.Until(within(t, time.Minute), "the registry "+host, func(ctx context.Context) error {
			_, err := callRegistry(ctx, http.MethodGet, "http://"+host+"/v2/", "", nil)
			return err
		}))
	}
}

// forwardRegistry serves one of the registries on a worker too, which has its own localhost.
func forwardRegistry(t *testing.T, worker *node.Node, host string) {
	t.Helper()
	network, err := os.Open(worker.Path("/proc/1/ns/net"))
	must(t, err)
	defer network.Close()
	var listener net.Listener
	listening := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that no other goroutine gets the thread
		err := unix.Setns(int(network.Fd()), unix.CLONE_NEWNET)
		if err == nil {
			listener, err = new(net.ListenConfig).Listen(t.Context(), "tcp", host)
		}
		listening <- err
	}()
	must(t, <-listening)
	server := &http.Server{Handler: httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: host}), ReadHeaderTimeout: time.Minute}
	t.Cleanup(func() { _ = server.Close() })
	go func() { _ = server.Serve(listener) }()
}

func registryURL(path string) string { return "http://" + registryHost + "/v2/" + path }

func callRegistry(ctx context.Context, method, url, mediaType string, body []byte) (http.Header, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.SetBasicAuth(registryUser, registryPassword)
	request.Header.Set("Content-Type", mediaType)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if text, _ := io.ReadAll(response.Body); response.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s %s: %s: %s", method, url, response.Status, text)
	}
	return response.Header, nil
}

// pushedImage is an image in the registry. Its digest is the one that the registry computed.
type pushedImage struct{ reference, digest string }

// pushTools pushes an image that no Pod runs. It has the program bin/busybox, the file VERSION, and the directory
// work, which belongs to the tenants' user. further are layers above those files.
func pushTools(t *testing.T, repository, version string, further ...[]byte) pushedImage {
	t.Helper()
	busybox, err := os.ReadFile(filepath.Join(programsDir(), "busybox"))
	must(t, err)
	var layer bytes.Buffer
	archive := tar.NewWriter(&layer)
	add := func(name string, mode int64, uid int, content []byte) {
		must(t, archive.WriteHeader(&tar.Header{Name: name, Mode: mode, Uid: uid, Size: int64(len(content))}))
		_, err := archive.Write(content)
		must(t, err)
	}
	add("bin/", 0o755, 0, nil)
	add("bin/busybox", 0o755, 0, busybox)
	add("VERSION", 0o644, 0, []byte(version+"\n"))
	add("work/", 0o755, tenantUID, nil)
	add("work/settings", 0o644, tenantUID, []byte("default\n"))
	must(t, archive.Close())
	return pushLayers(t, repository, "v1", "{}", append([][]byte{layer.Bytes()}, further...)...)
}

// layerOf returns a layer of empty files that belong to root.
func layerOf(t *testing.T, names ...string) []byte {
	t.Helper()
	var layer bytes.Buffer
	archive := tar.NewWriter(&layer)
	for _, name := range names {
		must(t, archive.WriteHeader(&tar.Header{Name: name, Mode: 0o644}))
	}
	must(t, archive.Close())
	return layer.Bytes()
}

func blobDigest(content []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(content)) }

// pushLayers pushes an image of uncompressed layers, the lowest first. settings is the JSON of its Env, WorkingDir and so on.
func pushLayers(t *testing.T, repository, tag, settings string, layers ...[]byte) pushedImage {
	t.Helper()
	var diffIDs []string
	var blobs []blob
	for _, layer := range layers {
		diffIDs = append(diffIDs, strconv.Quote(blobDigest(layer)))
		blobs = append(blobs, blob{"application/vnd.oci.image.layer.v1.tar", layer})
	}
	config := fmt.Appendf(nil, `{"os": "linux", "architecture": %q, "config": %s, "rootfs": {"type": "layers", "diff_ids": [%s]}}`,
		runtime.GOARCH, settings, strings.Join(diffIDs, ", "))
	return pushManifest(t, repository, tag, blob{"application/vnd.oci.image.config.v1+json", config}, blobs...)
}

// pushArtifact pushes one file, as `oras push` does.
func pushArtifact(t *testing.T, repository string) pushedImage {
	t.Helper()
	return pushManifest(t, repository, "v1", blob{"application/vnd.oci.empty.v1+json", []byte("{}")}, blob{"application/octet-stream", []byte("weights")})
}

type blob struct {
	mediaType string
	content   []byte
}

// pushManifest follows the OCI distribution specification.
func pushManifest(t *testing.T, repository, tag string, config blob, layers ...blob) pushedImage {
	t.Helper()
	ctx := within(t, time.Minute)
	upload := func(b blob) (descriptor string) {
		started, err := callRegistry(ctx, http.MethodPost, registryURL(repository+"/blobs/uploads/"), "", nil)
		must(t, err)
		_, err = callRegistry(ctx, http.MethodPut, started.Get("Location")+"&digest="+blobDigest(b.content), "application/octet-stream", b.content)
		must(t, err)
		return fmt.Sprintf(`{"mediaType": %q, "digest": %q, "size": %d}`, b.mediaType, blobDigest(b.content), len(b.content))
	}
	var descriptors []string
	for _, layer := range layers {
		descriptors = append(descriptors, upload(layer))
	}
	const mediaType = "application/vnd.oci.image.manifest.v1+json"
	manifest := fmt.Appendf(nil, `{"schemaVersion": 2, "mediaType": %q, "config": %s, "layers": [%s]}`, mediaType, upload(config), strings.Join(descriptors, ", "))
	stored, err := callRegistry(ctx, http.MethodPut, registryURL(repository+"/manifests/"+tag), mediaType, manifest)
	must(t, err)
	return pushedImage{registryHost + "/" + repository + ":" + tag, stored.Get("Docker-Content-Digest")}
}
