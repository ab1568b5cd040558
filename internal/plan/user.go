package plan

import (
	"slices"

	"github.com/datalayer/node-mounts/grant"
)

// SecurityContext holds the IDs that a Pod's spec sets for its first container that mounts the gateway
// volume. A nil field is not set, so the image decides.
type SecurityContext struct {
	RunAsUser, RunAsGroup, FSGroup *int64
	SupplementalGroups             []int64
}

// User is the user and the groups of a Pod's processes.
type User struct {
	grant.Owner
	Groups []int // supplementary
}

// Owner returns the owner for the Pod's files: runAsUser, and runAsGroup or else fsGroup. An ID that is
// not set is taken from fallback.
func (c SecurityContext) Owner(fallback grant.Owner) grant.Owner {
	owner := fallback
	if c.RunAsUser != nil {
		owner.UID = int(*c.RunAsUser)
	}
	switch {
	case c.RunAsGroup != nil:
		owner.GID = int(*c.RunAsGroup)
	case c.FSGroup != nil:
		owner.GID = int(*c.FSGroup)
	}
	return owner
}

// User returns the Pod's user, or nil if the spec does not name one. Without runAsGroup, it assumes
// that the user is in the group of fallback.
func (c SecurityContext) User(fallback grant.Owner) *User {
	if c.RunAsUser == nil {
		return nil
	}
	user := &User{Owner: c.Owner(fallback)}
	groups := slices.Clone(c.SupplementalGroups)
	if c.FSGroup != nil {
		groups = append(groups, *c.FSGroup)
	}
	if c.RunAsGroup == nil {
		groups = append(groups, int64(fallback.GID))
	}
	for _, gid := range groups {
		user.Groups = append(user.Groups, int(gid))
	}
	return user
}
