package agentcmd

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/plan"
)

// layout is the part of the configuration by which the agent finds its mounts and copies. An agent
// with another layout would abandon them, or take them for revoked.
//
// `helm upgrade` refuses such a change (templates/_guards.tpl). A rollback or `kubectl apply`
// evaluates no template, so the agent also compares its layout with that of its predecessor.
type layout struct {
	Root, KubeletDir, AnnotationPrefix, VolumeName string
	Gateway                                        bool
	Namespaces                                     []string // nil means all
	Claim                                          string
	ExtraClaims                                    map[string]string
	Store                                          string // see agentconfig.Config.StoreName
	StoreGeneration                                int64

	keepsStore func(earlier string) bool // is not written to the file
}

func layoutOf(c agentconfig.Config) layout {
	return layout{
		Root: c.Agent.Root, KubeletDir: c.Agent.KubeletDir, AnnotationPrefix: c.Pods.AnnotationPrefix, VolumeName: c.Pods.VolumeName,
		Gateway: c.Gateway.Enabled, Namespaces: c.ServedNamespaces(), Claim: c.SharedVolume.ClaimName, ExtraClaims: c.SharedVolume.Extra,
		Store: c.StoreName(), StoreGeneration: c.Store.Generation, keepsStore: c.KeepsStore,
	}
}

// claimOf returns the name of the PersistentVolumeClaim of the shared volume that a source is on.
func (l layout) claimOf(source string) string {
	name, _, _ := strings.Cut(source, "/")
	return cmp.Or(l.ExtraClaims[name], l.Claim)
}

// strands describes the change from old to l that would strand a mount of a Pod in namespace. It
// returns "" if there is none.
func (l layout) strands(old layout, namespace string, mount plan.Identity) string {
	info, _ := mount.Kind.Info()
	isUnserved := l.Namespaces != nil && !slices.Contains(l.Namespaces, namespace)
	switch {
	case l.Root != old.Root:
		return "agent.root was " + old.Root
	case l.KubeletDir != old.KubeletDir:
		return "agent.kubeletDir was " + old.KubeletDir
	case l.AnnotationPrefix != old.AnnotationPrefix:
		return "pods.annotationPrefix was " + old.AnnotationPrefix
	case l.VolumeName != old.VolumeName:
		return "pods.volumeName was " + old.VolumeName
	case !l.Gateway && old.Gateway:
		return "nodeMountGateway.enabled was true"
	case isUnserved && !slices.Equal(l.Namespaces, old.Namespaces):
		return "namespaces included " + namespace
	case info.OnSharedVolume() && old.Claim != "" && l.claimOf(mount.Source) != old.claimOf(mount.Source):
		return fmt.Sprintf("sharedVolume had %s on the claim %s", mount.Source, old.claimOf(mount.Source))
	}
	return ""
}

func isWorkspace(c overlay.Info) bool { return c.Key.Workspace != "" }

// checkStore returns an error if one of the copies is a workspace, and could not be saved to the store of l.
func (l layout) checkStore(old layout, copies []overlay.Info) error {
	i := slices.IndexFunc(copies, isWorkspace)
	if i < 0 {
		return nil
	}
	what := fmt.Sprintf("the workspace at %s of the Pod %s/%s", copies[i].Target, copies[i].Pod.Namespace, copies[i].Pod.Name)
	const keep = "keep this node, which may hold the only copy of the workspace's changes. "
	isSame := old.Store == "" || l.keepsStore(old.Store)
	isReplaced := l.Store != "" && l.StoreGeneration > old.StoreGeneration
	switch {
	case l.StoreGeneration < old.StoreGeneration:
		return withHint(fmt.Errorf("store.generation was %d, and a lower value would strand %s", old.StoreGeneration, what),
			keep+"Restore store.generation and the other values of the store")
	case isSame || isReplaced:
		return nil
	}
	return withHint(fmt.Errorf("the store (store.url, or else sharedVolume.claimName) was %s, and the new value would strand %s", old.Store, what),
		keep+"Restore the value or, if you have replaced the store, also set store.generation to %d: "+
			"see docs/reference/recovery.md#replace-a-lost-store", old.StoreGeneration+1)
}

// adoptLayout stores l in file for the next agent, unless l would strand a mount of the previous
// one. hostRoot is the node's root directory, in which a previous agent.root is still visible.
func adoptLayout(l layout, file, hostRoot, bootID string) error {
	if file == "" {
		return nil
	}
	if old, found := readLayout(file); found {
		root := old.Root
		if old.Root != l.Root {
			root = filepath.Join(hostRoot, root)
		}
		copies := overlay.List(filepath.Join(root, cowDir))
		// The store comes first, because restoring the value, as the other errors advise, is impossible if it is lost.
		if err := l.checkStore(old, copies); err != nil {
			return err
		}
		if err := l.checkJournal(old, filepath.Join(root, "journal"), bootID); err != nil {
			return err
		}
		if err := l.checkCopies(old, copies); err != nil {
			return err
		}
	}
	if err := l.write(file); err != nil {
		return fmt.Errorf("record the layout for the next agent: %w", err)
	}
	return nil
}

// readLayout returns the layout of the previous agent. A missing or damaged file counts as none.
func readLayout(file string) (l layout, found bool) {
	data, err := os.ReadFile(file)
	if err != nil {
		return layout{}, false
	}
	if err := json.Unmarshal(data, &l); err != nil {
		return layout{}, false
	}
	return l, true
}

// write replaces file atomically.
func (l layout) write(file string) error {
	data, err := json.Marshal(l)
	if err != nil {
		return err
	}
	if err := os.WriteFile(file+".new", data, 0o600); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}

// checkCopies returns an error if l would strand one of the copies. Unlike the journal, they include those that are not
// mounted, as after a revocation or a reboot.
func (l layout) checkCopies(old layout, copies []overlay.Info) error {
	for _, c := range copies {
		mount := plan.Identity{Kind: c.Key.Base.Kind, Source: c.Key.Base.Source}
		remedy := "discard that copy or delete its Pod"
		if isWorkspace(c) {
			remedy = "unmount that workspace, wait until it is saved"
		}
		if change := l.strands(old, c.Pod.Namespace, mount); change != "" {
			return withHint(fmt.Errorf("%s when the Pod %s/%s got its writable copy at %s, and the new value would strand that copy", change, c.Pod.Namespace, c.Pod.Name, c.Target),
				"nothing was deleted: restore the value, %s, and then change it", remedy)
		}
	}
	return nil
}

// checkJournal returns an error if l would strand a mount that the journal in dir lists for the current boot.
func (l layout) checkJournal(old layout, dir, bootID string) error {
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	store, err := journal.Open(dir)
	if err != nil {
		return explainJournalError(err)
	}
	defer store.Close()
	pods, _ := store.Read() // an unreadable record must not keep the agent from starting
	for _, pod := range pods {
		if pod.BootID != bootID {
			continue
		}
		for _, m := range pod.Mounts {
			if change := l.strands(old, pod.Namespace, m.Identity); change != "" {
				return withHint(fmt.Errorf("%s when %s was mounted in the Pod %s/%s, and the new value would strand that mount", change, m.Target, pod.Namespace, pod.Name),
					"nothing was unmounted: restore the value, revoke the mounts or delete their Pods, and then change it")
			}
		}
	}
	return nil
}
