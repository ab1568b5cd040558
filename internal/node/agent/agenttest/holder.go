package agenttest

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

// HolderSettings returns the settings that the node's agent has.
func (n *Node) HolderSettings() delivery.HolderSettings {
	return delivery.HolderSettings{
		Root: filepath.Join(n.Root, "holders"), Processes: enrolled{procs.New("/proc"), n.Node}, ContentStores: []string{n.contentStore()},
		RuntimeNamespace: "/proc/self/ns/mnt", AllowCachedImages: n.AllowCachedImages,
	}
}

func (n *Node) contentStore() string { return filepath.Join(n.Dir, "content") }

// PutImage adds the manifest and the configuration of an image to the node's content store, and returns its digest.
// settings is the JSON of its Env and WorkingDir.
func (n *Node) PutImage(settings string) (digest string) {
	n.T.Helper()
	blobs := filepath.Join(n.contentStore(), "blobs", "sha256")
	put := func(content string) string {
		hex := fmt.Sprintf("%x", sha256.Sum256([]byte(content)))
		if err := errors.Join(os.MkdirAll(blobs, 0o755), os.WriteFile(filepath.Join(blobs, hex), []byte(content), 0o644)); err != nil {
			n.T.Fatal(err)
		}
		return "sha256:" + hex
	}
	config := put(`{"config": ` + settings + `}`)
	return put(`{"config": {"digest": "` + config + `"}}`)
}

// Holders implements delivery.Pods. All holders are in one namespace.
func (a *API) Holders(string) []holder.Pod {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Values(a.holders))
}

// WriteHolderDigest implements delivery.Pods.
func (a *API) WriteHolderDigest(_ context.Context, _ string, h holder.Pod, digest string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	h = a.holders[h.UID]
	h.TagDigest = digest
	a.holders[h.UID] = h
	a.notify()
	return nil
}

// Changed implements delivery.Pods.
func (a *API) Changed() <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.changed
}

// notify requires a.mu.
func (a *API) notify() {
	close(a.changed)
	a.changed = make(chan struct{})
}

// Holder is a holder that exists in the API, and once started also on the simulated node. Its container does not
// run holder.Script, so it never exits by itself.
type Holder struct {
	holder.Pod
	Ctr *simnode.Container

	n    *Node
	pins string // holder.PinDir on the node
}

// NewHolder adds the holder that the Pod needs for m to the API. It is not running yet.
func (p *Pod) NewHolder(name string, m grant.Mount) *Holder {
	tenant, _ := p.N.API.Pod(p.UID)
	key, _ := holder.KeyFor(tenant, m.Kind, m.Source)
	h := &Holder{n: p.N, Pod: holder.Pod{UID: name + p.N.salt, Name: holder.NamePrefix + name, KeyID: key.ID(), Source: key.Source()}}
	h.Update()
	return h
}

// Update writes h.Pod to the API.
func (h *Holder) Update() {
	api := h.n.API
	api.mu.Lock()
	defer api.mu.Unlock()
	api.holders[h.UID] = h.Pod
	api.notify()
}

// Start starts the holder's container with a directory of the node as its volume.
func (h *Holder) Start(volume string) *Holder {
	t, shm := h.n.T, filepath.Join(h.n.Dir, "shm", h.UID)
	t.Helper()
	h.pins = filepath.Join(shm, path.Base(holder.PinDir))
	err := os.MkdirAll(h.pins, 0o755)
	if err == nil {
		binds := map[string]string{volume: holder.MountPath, shm: path.Dir(holder.PinDir)}
		h.Ctr, err = h.n.Node.NewPod(h.UID).StartContainer(simnode.ContainerOptions{Sandbox: true, ExtraBinds: binds})
	}
	if err != nil {
		t.Fatal(err)
	}
	h.ContainerID = h.Ctr.ID()
	h.Update()
	return h
}

// StartImage starts the holder with an image of simnode.MountImage, whose layers are created in dir.
func (h *Holder) StartImage(dir string, layers int) *Holder {
	h.n.T.Helper()
	volume, err := simnode.MountImage(dir, layers)
	if err != nil {
		h.n.T.Fatal(err)
	}
	return h.Start(volume)
}

// Delete deletes the holder gracefully, and reports whether holder.Script would exit now.
func (h *Holder) Delete() (exits bool) {
	h.Ending = true
	h.Update()
	err := os.Remove(h.pins)
	return err == nil || errors.Is(err, os.ErrNotExist)
}

// Kill kills the holder's container, before the API reports anything.
func (h *Holder) Kill() {
	h.n.T.Helper()
	if err := h.Ctr.Stop(); err != nil {
		h.n.T.Fatal(err)
	}
}
