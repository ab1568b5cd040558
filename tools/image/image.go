package main

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// readConfig parses an image config after expanding the environment variables in it.
func readConfig(file string) (config v1.Config, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return config, err
	}
	decoder := json.NewDecoder(strings.NewReader(os.ExpandEnv(string(text))))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&config); err != nil {
		return config, fmt.Errorf("%s: %w", file, err)
	}
	return config, nil
}

// build returns an OCI image with one layer per tarball, lowest first.
func build(tarballs []string, config v1.Config, arch string, created time.Time) (v1.Image, error) {
	img := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	img, err := mutate.ConfigFile(img, &v1.ConfigFile{
		OS: "linux", Architecture: arch, Created: v1.Time{Time: created}, Config: config, RootFS: v1.RootFS{Type: "layers"},
	})
	if err != nil {
		return nil, err
	}
	for _, file := range tarballs {
		layer, err := tarball.LayerFromFile(file, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching)
		if err != nil {
			return nil, err
		}
		img, err = mutate.Append(img, mutate.Addendum{Layer: layer, History: v1.History{Created: v1.Time{Time: created}}})
		if err != nil {
			return nil, err
		}
	}
	return img, nil
}

// writeArchive writes img as a tar of an OCI layout, for `ctr images import` and skopeo. It adds the
// manifest.json that older versions of `docker load` require.
func writeArchive(out, name, arch string, img v1.Image) error {
	manifest, err1 := img.Manifest()
	rawManifest, err2 := img.RawManifest()
	rawConfig, err3 := img.RawConfigFile()
	digest, err4 := img.Digest()
	layers, err5 := img.Layers()
	if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
		return err
	}
	file, err := os.Create(out + ".partial")
	if err != nil {
		return err
	}
	defer file.Close()
	w := tar.NewWriter(file)
	var layerPaths []string
	for i, layer := range layers {
		layerPaths = append(layerPaths, blobPath(manifest.Layers[i].Digest))
		if err := addLayer(w, layerPaths[i], layer); err != nil {
			return err
		}
	}
	_, tag, _ := strings.Cut(path.Base(name), ":")
	index, err1 := json.Marshal(v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: []v1.Descriptor{{
		MediaType: manifest.MediaType, Size: int64(len(rawManifest)), Digest: digest,
		Platform:    &v1.Platform{OS: "linux", Architecture: arch},
		Annotations: map[string]string{"io.containerd.image.name": name, "org.opencontainers.image.ref.name": tag},
	}}})
	docker, err2 := json.Marshal(tarball.Manifest{{Config: blobPath(manifest.Config.Digest), RepoTags: []string{name}, Layers: layerPaths}})
	if err := errors.Join(err1, err2,
		addFile(w, blobPath(manifest.Config.Digest), rawConfig),
		addFile(w, blobPath(digest), rawManifest),
		addFile(w, "index.json", index),
		addFile(w, "manifest.json", docker),
		addFile(w, "oci-layout", []byte(`{"imageLayoutVersion":"1.0.0"}`)),
		w.Close(), file.Close(),
	); err != nil {
		return err
	}
	return os.Rename(file.Name(), out)
}

func blobPath(h v1.Hash) string { return path.Join("blobs", h.Algorithm, h.Hex) }

func addLayer(w *tar.Writer, name string, layer v1.Layer) error {
	r, err := layer.Compressed()
	if err != nil {
		return err
	}
	defer r.Close()
	content, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return addFile(w, name, content)
}

func addFile(w *tar.Writer, name string, content []byte) error {
	if err := w.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: 0o644, Size: int64(len(content))}); err != nil {
		return err
	}
	_, err := w.Write(content)
	return err
}
