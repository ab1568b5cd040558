package image_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/datalayer/node-mounts/internal/node/source/image"
)

// store is a content store.
type store struct {
	t   *testing.T
	dir string
}

func (s store) pathOf(d string) string {
	return filepath.Join(s.dir, "blobs", strings.Replace(d, ":", "/", 1))
}

func (s store) put(format string, args ...any) string {
	s.t.Helper()
	content := fmt.Appendf(nil, format, args...)
	d := digest.FromBytes(content).String()
	if err := errors.Join(os.MkdirAll(filepath.Dir(s.pathOf(d)), 0o755), os.WriteFile(s.pathOf(d), content, 0o644)); err != nil {
		s.t.Fatal(err)
	}
	return d
}

func (s store) manifest(workingDir string) string {
	return s.put(`{"config": {"digest": %q}}`, s.put(`{"config": {"Env": ["A=1"], "Entrypoint": ["init", ""], "WorkingDir": %q}}`, workingDir))
}

func (s store) index(descriptors ...string) string {
	return s.put(`{"manifests": [%s]}`, strings.Join(descriptors, ","))
}

func on(architecture, d string) string {
	return fmt.Sprintf(`{"digest": %q, "platform": {"os": "linux", "architecture": %q}}`, d, architecture)
}

func TestTheConfigurationIsThatOfTheManifestWhichTheNodeHasPulled(t *testing.T) {
	s := store{t, t.TempDir()}
	own, foreign, notPulled := s.manifest("/own"), s.manifest("/foreign"), digest.FromString("another variant").String()
	for name, top := range map[string]string{
		"a manifest":              own,
		"an index":                s.index(on("s390x", foreign), on("unknown", foreign), on(runtime.GOARCH, own)),
		"several variants":        s.index(on(runtime.GOARCH, notPulled), on(runtime.GOARCH, own)),
		"one without a platform":  s.index(fmt.Sprintf(`{"digest": %q}`, foreign), on(runtime.GOARCH, own)),
		"an index in another one": s.index(fmt.Sprintf(`{"digest": %q}`, s.index(on(runtime.GOARCH, own)))),
	} {
		config, err := image.ContentStores{filepath.Join(s.dir, "absent"), s.dir}.Config(top)
		if err != nil || config.WorkingDir != "/own" || len(config.Env) != 1 || len(config.Entrypoint) != 2 {
			t.Errorf("%s has %+v, %v", name, config, err)
		}
	}
}

func TestAnImageCannotMakeTheAgentReadOtherFilesOrWithoutEnd(t *testing.T) {
	s := store{t, t.TempDir()}
	replaced := s.manifest("/replaced")
	if err := os.Rename(s.pathOf(s.manifest("/other")), s.pathOf(replaced)); err != nil {
		t.Fatal(err)
	}
	deep := s.manifest("/deep")
	for range 20 {
		deep = s.index(on(runtime.GOARCH, deep))
	}
	for top, want := range map[string]string{
		s.put(`{"config": {"digest": "sha256:../../../etc/shadow"}}`): "checking a digest",
		replaced: "is damaged",
		s.put(`{"padding": "%s"}`, strings.Repeat("x", 4<<20)): "has more than",
		s.put(`{"config": {"digest": %q}}`, s.put("a secret")): "does not follow the OCI image specification",
		deep: image.ErrNotFound.Error(),
		s.index(on("s390x", s.manifest("/foreign"))): image.ErrNotFound.Error(),
	} {
		_, err := image.ContentStores{s.dir}.Config(top)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestAnImageCannotMakeTheAgentUseMuchMemoryOrDisk(t *testing.T) {
	s := store{t, t.TempDir()}
	zeros := "0" + strings.Repeat(",0", 500_000)
	for name, top := range map[string]string{
		"many manifests":  s.put(`{"manifests": [%s]}`, zeros),
		"many variables":  s.put(`{"config": {"digest": %q}}`, s.put(`{"config": {"Env": [%s]}}`, zeros)),
		"a long variable": s.put(`{"config": {"digest": %q}}`, s.put(`{"config": {"Env": ["A=%s"]}}`, zeros)),
		"many arguments":  s.put(`{"config": {"digest": %q}}`, s.put(`{"config": {"Entrypoint": [""%s]}}`, strings.Repeat(`,""`, 300_000))),
		"a long argument": s.put(`{"config": {"digest": %q}}`, s.put(`{"config": {"Entrypoint": [%q]}}`, zeros)),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := image.ContentStores{s.dir}.Config(top)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; err == nil || allocated > 8<<20 {
			t.Errorf("an image with %s has taken %d bytes, and the error is %v", name, allocated, err)
		}
	}
}
