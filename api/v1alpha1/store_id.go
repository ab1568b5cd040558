package v1alpha1

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// storeIDMark precedes the digest at the end of a store ID. The rest of an ID is hexadecimal, and so never contains it.
const storeIDMark = "-u"

// StoreIDSuffix returns the suffix of every store ID of the objects with this kind, name and user. All three are
// immutable, so a component without access to the store can see that a forged status names another object's data.
func StoreIDSuffix(kind RetainedKind, name string, a Access) string {
	digest := sha256.Sum256(fmt.Appendf(nil, "%s %s %s", kind, name, a.UserID()))
	return fmt.Sprintf("%s%x", storeIDMark, digest[:10])
}

// isForeignStoreID reports whether an ID ends with the [StoreIDSuffix] of another kind, name or user. The workspace
// controller creates no directory without a suffix.
func isForeignStoreID(id StoreID, kind RetainedKind, name string, a Access) bool {
	return strings.Contains(id, storeIDMark) && !strings.HasSuffix(id, StoreIDSuffix(kind, name, a))
}
