package store

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/proxy"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

func TestCanceledCallsOnASlowVolumeFailNoOtherPod(t *testing.T) {
	volume, respond := Volume{Threads: &deadline.Budget{}}, make(chan struct{})
	defer close(respond)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for range 2 * maxHungCalls {
		_ = volume.call(canceled, plan.Ref{UID: "a"}, func() error { <-respond; return nil })
	}
	if err := volume.call(t.Context(), plan.Ref{UID: "b"}, func() error { return nil }); err != nil {
		t.Error(err)
	}
}

func TestAPodReachesOnlyItsNamespaceInABucket(t *testing.T) {
	bucket := Bucket{Socket: filepath.Join(t.TempDir(), "store.sock")}
	listener, err := proxy.Listen(bucket.Socket)
	if err != nil {
		t.Fatal(err)
	}
	files := &storagetest.Memory{}
	files.Set("ada/id/file", []byte("ada's"))
	files.Set("bob/id/file", []byte("bob's"))
	server := &proxy.Server{Storage: files, Observe: func(proxy.Call) {}, Log: slog.New(slog.DiscardHandler)}
	go server.Serve(t.Context(), listener)

	read := func(namespace, name string) string {
		series := bucket.Series(plan.Ref{Namespace: namespace}, records.KindWorkspace, "id")
		content, _ := storage.ReadFile(t.Context(), series.Storage, name, 10)
		return string(content)
	}
	if got := read("ada", "id/file"); got != "ada's" {
		t.Errorf("its own file has %q", got)
	}
	if got := read("ada", "../bob/id/file") + read("", "bob/id/file"); got != "" {
		t.Errorf("it has read %q", got)
	}
}

func TestAnOperationCountsItsCallsAndTheirBytes(t *testing.T) {
	ctx, files := timing.Start(t.Context(), timing.Save), counted{&storagetest.Memory{}}
	writeErr := storage.WriteFile(ctx, files, "file", []byte("content"))
	_, readErr := storage.ReadFile(ctx, files, "file", 3)
	_, listErr := files.ListAll(ctx, ".")
	deleteErr := files.Delete(t.Context(), "file") // outside the operation
	if err := errors.Join(writeErr, readErr, listErr, deleteErr); err != nil {
		t.Fatal(err)
	}
	if r := timing.End(ctx); r.Requests != 3 || r.BytesRead != 3 || r.BytesWritten != 7 {
		t.Errorf("the result is %+v", r)
	}
}
