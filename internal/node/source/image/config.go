// Package image prepares a container image to become a Pod's root filesystem (package rootfs): it reads the image's
// configuration, and writes the init layer.
package image

import (
	_ "crypto/sha256" // package digest supports only the algorithms that are linked
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"

	"github.com/opencontainers/go-digest"

	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

// An image's author chooses its blobs, and the node agent's memory is shared by all tenants. So lists are decoded into
// arrays, which drop further items: a slice could take sixty times the size of its JSON.
const (
	// maxBlob limits a manifest or a configuration, in bytes.
	maxBlob = 1 << 20
	// maxBlobs limits how many of them are read for one image, whose indexes may be nested.
	maxBlobs = 16
	// maxManifests is how many entries of an index are considered. Official images have about 20.
	maxManifests = 128
	// maxVariables and maxSettings limit the ENV by its items, and with the other settings by its bytes.
	maxVariables, maxSettings = 1024, 128 << 10
	// maxArguments limits the items of the ENTRYPOINT.
	maxArguments = 1024
)

// descriptor is the part of an OCI descriptor that has no list or map.
type descriptor struct {
	Digest   digest.Digest `json:"digest"`
	Platform *struct {
		OS           string `json:"os"`
		Architecture string `json:"architecture"`
	} `json:"platform"`
}

// ErrNotFound means that no content store has a part of the image.
var ErrNotFound = errors.New("no content store has it")

// ContentStores are directories that have blobs/ALGORITHM/HEX, as containerd's content store and an OCI image layout
// do. Each blob is checked against its digest, so a wrong directory can only fail to have it.
type ContentStores []string

// Config returns the configuration of the image whose manifest or index has this digest. Errors: ErrNotFound, those of
// the disk, and others for an invalid image.
func (s ContentStores) Config(imageDigest string) (rootfs.Config, error) {
	configDigest, err := s.findConfig(digest.Digest(imageDigest))
	if err != nil {
		return rootfs.Config{}, err
	}
	var image struct {
		Config struct {
			Env        [maxVariables + 1]string
			WorkingDir string
			User       string
			Entrypoint [maxArguments + 1]*string // an argument may be empty
		} `json:"config"`
	}
	if err := s.decode(configDigest, &image); err != nil {
		return rootfs.Config{}, fmt.Errorf("reading the configuration: %w", err)
	}
	config := rootfs.Config{WorkingDir: image.Config.WorkingDir, User: image.Config.User}
	size := len(config.WorkingDir) + len(config.User)
	for _, item := range image.Config.Env {
		if item != "" {
			config.Env = append(config.Env, item)
			size += len(item)
		}
	}
	if len(config.Env) > maxVariables || size > maxSettings {
		return rootfs.Config{}, fmt.Errorf("its ENV has more than %d variables or %d bytes", maxVariables, maxSettings)
	}
	for _, argument := range image.Config.Entrypoint {
		if argument != nil {
			config.Entrypoint = append(config.Entrypoint, *argument)
			size += len(*argument)
		}
	}
	if len(config.Entrypoint) > maxArguments || size > maxSettings {
		return rootfs.Config{}, fmt.Errorf("its ENTRYPOINT has more than %d arguments or, with its ENV, %d bytes", maxArguments, maxSettings)
	}
	return config, nil
}

// findConfig follows indexes to the manifest that the container runtime has pulled. It pulls only that of the node's
// platform, so of several variants of an architecture, the one that exists is the right one.
func (s ContentStores) findConfig(top digest.Digest) (digest.Digest, error) {
	candidates := []digest.Digest{top}
	for read := 0; len(candidates) > 0 && read < maxBlobs; read++ {
		// Docker's manifests and manifest lists have the same fields.
		var manifestOrIndex struct {
			Config    descriptor               `json:"config"`
			Manifests [maxManifests]descriptor `json:"manifests"`
		}
		err := s.decode(candidates[0], &manifestOrIndex)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return "", fmt.Errorf("reading the manifest: %w", err)
		}
		if manifestOrIndex.Config.Digest != "" {
			return manifestOrIndex.Config.Digest, nil
		}
		candidates = append(forThisNode(manifestOrIndex.Manifests[:]), candidates[1:]...)
	}
	return "", fmt.Errorf("reading the manifest for linux/%s: %w", runtime.GOARCH, ErrNotFound)
}

// forThisNode returns the manifests of this node's architecture, and then those that name no platform.
func forThisNode(manifests []descriptor) []digest.Digest {
	var matching, generic []digest.Digest
	for _, m := range manifests {
		switch {
		case m.Digest == "": // the rest of the array
		case m.Platform == nil:
			generic = append(generic, m.Digest)
		case m.Platform.OS == "linux" && m.Platform.Architecture == runtime.GOARCH:
			matching = append(matching, m.Digest)
		}
	}
	return append(matching, generic...)
}

// decode reads a blob of JSON from the first store that has it.
func (s ContentStores) decode(d digest.Digest, into any) error {
	if err := d.Validate(); err != nil { // it becomes a part of a path
		return fmt.Errorf("checking a digest: %w", err)
	}
	for _, store := range s {
		blob, err := readBlob(filepath.Join(store, "blobs", d.Algorithm().String(), d.Encoded()))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		// The errors have no part of the blob: an image's author can name that of another, private image.
		if d.Algorithm().FromBytes(blob) != d {
			return fmt.Errorf("%s is damaged, or has more than %d bytes", d, maxBlob)
		}
		if json.Unmarshal(blob, into) != nil {
			return fmt.Errorf("%s does not follow the OCI image specification", d)
		}
		return nil
	}
	return ErrNotFound
}

// readBlob returns at most maxBlob bytes.
func readBlob(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, maxBlob))
}
