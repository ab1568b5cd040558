package agentconfig

import (
	"cmp"
	"fmt"

	"github.com/datalayer/node-mounts/internal/contract/storeurl"
)

// Store describes where workspaces and snapshots are kept.
type Store struct {
	// URL is empty if the store is on the shared volume, or if there is none.
	URL    string `json:"url"`
	SameAs string `json:"sameAs"`
	// Generation is raised by an administrator who has replaced the store (docs/design/store.md#a-replaced-store).
	Generation int64 `json:"generation"`
	// Secret is NAMESPACE/NAME of the Secret of store.secretName, or empty. The agent only refuses to read it.
	Secret string `json:"secret"`
}

// Bucket returns the parsed URL, or the zero value if the store is not in a bucket.
func (s Store) Bucket() storeurl.URL {
	u, _ := storeurl.Parse(s.URL) // Validate reports an invalid one.
	return u
}

func (s Store) validate() error {
	for key, text := range map[string]string{"store.url": s.URL, "store.sameAs": s.SameAs} {
		if _, err := storeurl.ParseOptional(text); err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
	}
	return nil
}

// StoreName returns the store's URL, or else the name of the claim that it is on. It is empty if there is no store.
func (c Config) StoreName() string {
	return cmp.Or(c.Store.URL, c.SharedVolume.ClaimName)
}

// KeepsStore reports whether c has the store that an earlier configuration's StoreName has named. The chart's template
// node-mounts.storeMove decides the same.
func (c Config) KeepsStore(earlier string) bool {
	old, err := storeurl.Parse(earlier)
	if err != nil { // It is the name of a claim.
		return earlier == c.StoreName()
	}
	now := c.Store.Bucket()
	if !isSameLocation(old, now) {
		return false
	}
	alias, _ := storeurl.Parse(c.Store.SameAs) // It may be empty.
	isAlias := isSameLocation(old, alias) && old.Endpoint == alias.Endpoint
	return old.Endpoint == now.Endpoint || isAlias
}

// isSameLocation ignores the endpoint, and the parameters that only affect how to reach it.
func isSameLocation(a, b storeurl.URL) bool {
	return a.Location() == b.Location() && a.StorageAccount == b.StorageAccount
}
