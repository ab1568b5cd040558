package storetest

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/ports"
)

// StartFakeGCS starts fake-gcs-server. It needs no credentials.
func StartFakeGCS(t testing.TB) *Server {
	t.Helper()
	port := ports.Reserve(t)
	s := &Server{
		Endpoint: "http://127.0.0.1:" + port,
		url: func(endpoint, prefix string) string {
			return fmt.Sprintf("gs://%s?endpoint=%s", path.Join(Bucket, prefix), endpoint)
		},
	}
	start(t, command(t.TempDir(), assets.Path(t, "fake-gcs-server", "bin/fake-gcs-server"),
		"-scheme", "http", "-host", "127.0.0.1", "-port", port, "-backend", "memory", "-log-level", "error"))
	await.Within(startTimeout).Every(pollInterval).NoError(t, "fake-gcs-server creates a bucket", func() error {
		request, err := http.NewRequest(http.MethodPost, s.Endpoint+"/storage/v1/b", strings.NewReader(`{"name": "`+Bucket+`"}`))
		must(t, err)
		_, err = send(request)
		return err
	})
	return s
}

// StartAzurite starts Azurite's blob service.
func StartAzurite(t testing.TB) *Server {
	t.Helper()
	const account = "acme"
	key := []byte(strings.Repeat("4", 64))
	encodedKey := base64.StdEncoding.EncodeToString(key)
	port := ports.Reserve(t)
	s := &Server{
		Endpoint: "http://127.0.0.1:" + port,
		secret:   map[string]string{"AZURE_STORAGE_KEY": encodedKey},
		url: func(endpoint, prefix string) string {
			return fmt.Sprintf("azblob://%s?endpoint=%s/%s&storage_account=%[3]s", path.Join(Bucket, prefix), endpoint, account)
		},
	}
	// The SDK's version of the API is usually newer than Azurite.
	azurite := command(t.TempDir(), assets.Path(t, "nodejs", "bin/node"), assets.Path(t, "azurite", "node_modules/.bin/azurite-blob"),
		"--blobHost", "127.0.0.1", "--blobPort", port, "--inMemoryPersistence", "--silent", "--disableTelemetry", "--skipApiVersionCheck")
	azurite.Env = append(azurite.Env, "AZURITE_ACCOUNTS="+account+":"+encodedKey)
	start(t, azurite)
	await.Within(startTimeout).Every(pollInterval).NoError(t, "Azurite creates a container", func() error {
		const version = "2021-12-02"
		request, err := http.NewRequest(http.MethodPut, s.Endpoint+"/"+account+"/"+Bucket+"?restype=container", nil)
		must(t, err)
		now := time.Now().UTC().Format(http.TimeFormat)
		// A shared key signs the method, eleven standard headers that are absent here, Azure's own, and the resource.
		signed := fmt.Sprintf("PUT%sx-ms-date:%s\nx-ms-version:%s\n/%s%s\nrestype:container",
			strings.Repeat("\n", 12), now, version, account, request.URL.Path)
		request.Header.Set("X-Ms-Date", now)
		request.Header.Set("X-Ms-Version", version)
		request.Header.Set("Authorization", "SharedKey "+account+":"+base64.StdEncoding.EncodeToString(sign(key, signed)))
		_, err = send(request)
		return err
	})
	return s
}
