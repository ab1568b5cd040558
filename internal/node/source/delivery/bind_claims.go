package delivery

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// ErrClaimMissing means that the shared volume is not mounted at its configured path. Nothing is
// created there: a home folder on the agent's own disk would be lost with the agent.
var ErrClaimMissing = &Error{Code: grant.CodeMountFailed, Reason: "the shared volume is not mounted on this node: check the agent's volume and sharedVolume.mountPath"}

// ErrClaimAmbiguous means that the first claim has a directory with the name of an extra claim. A
// source could then mean either, and a user would get an empty home folder in place of theirs.
var ErrClaimAmbiguous = &Error{
	Code:   grant.CodeMountFailed,
	Reason: "the first claim has a directory with the name of this claim: move that directory away, or choose another name in sharedVolume.extra",
}

// claimError names the extra claim that err is about.
func claimError(name string, err error) error {
	code, reason := Explain(err)
	return &Error{Code: code, Reason: "claim " + name + ": " + reason, Err: err}
}

// locate returns the mount point of the claim that a source is on, and the source's path within it.
func (b *Bind) locate(source string) (claimPath, rel string, err error) {
	name, rel := nodeview.SplitSource(source, b.ExtraClaims)
	switch {
	case b.isAmbiguous(name):
		return "", "", claimError(name, ErrClaimAmbiguous)
	case rel == "":
		return "", "", &Error{Code: grant.CodeInvalidSource, Reason: "the source is a whole claim: name a directory on it"}
	case snapshotdir.IsReserved(rel): // on any claim, because two can be the same volume
		return "", "", &Error{Code: grant.CodeInvalidSource, Reason: "the directory " + snapshotdir.Reserved + " is reserved: name another one"}
	}
	return nodeview.ClaimPath(b.Claim, name), rel, nil
}

func (b *Bind) isAmbiguous(name string) bool {
	names := b.ambiguous.Load()
	return names != nil && slices.Contains(*names, name)
}

// openClaim opens a claim. The result is not cached, because the claim may be mounted or
// remounted after the agent has started.
func (b *Bind) openClaim(path string) (*beneath.Dir, error) {
	claim, err := beneath.OpenRoot(path)
	if err != nil {
		return nil, errors.Join(ErrClaimMissing, err)
	}
	info, err := b.Table.Stat(claim)
	if err == nil && !info.MountRoot {
		err = ErrClaimMissing
	}
	if err != nil {
		claim.Close()
		return nil, err
	}
	return claim, nil
}

// openFirstClaim implements overlay.Config.OpenClaim.
func (b *Bind) openFirstClaim() (*beneath.Dir, error) {
	claim, err := b.openClaim(b.Claim)
	if err != nil {
		return nil, ErrClaimMissing // without the cause, which would read as a missing snapshot
	}
	return claim, nil
}

// CheckNode implements NodeChecker. It checks that every configured claim is mounted and has an
// unambiguous name. The checks run in parallel, so they take one timeout.
func (b *Bind) CheckNode(ctx context.Context, table []mnt.Mount) error {
	if b.Claim == "" {
		return nil
	}
	names := append([]string{""}, b.ExtraClaims...)
	var mounts []mnt.Mount
	for _, name := range names {
		mounts = append(mounts, mnt.Subtree(table, nodeview.ClaimPath(b.Claim, name))...)
	}
	b.claimMounts.Store(&mounts)
	errs := make([]error, len(names))
	var checks sync.WaitGroup
	for i, name := range names {
		checks.Go(func() {
			_, errs[i] = deadline.Do(ctx, b.Budget, b.Timeout, func() (struct{}, error) {
				return struct{}{}, b.checkClaim(name)
			}, nil, deadline.Key{Name: "claim:" + name, Limit: 1})
		})
	}
	checks.Wait()
	for i, name := range names {
		if b.isAmbiguous(name) {
			errs[i] = ErrClaimAmbiguous
		}
		if errs[i] != nil && name != "" {
			errs[i] = claimError(name, errs[i])
		}
	}
	return cmp.Or(errs...)
}

// checkClaim checks that a claim is mounted. On the first claim it also looks for directories with
// the names of the others. It may block indefinitely.
func (b *Bind) checkClaim(name string) error {
	claim, err := b.openClaim(nodeview.ClaimPath(b.Claim, name))
	if err != nil {
		return err
	}
	defer claim.Close()
	if name != "" {
		return nil
	}
	var found []string
	for _, extra := range b.ExtraClaims {
		if dir, err := claim.Open(extra); err == nil {
			dir.Close()
			found = append(found, extra)
		}
	}
	b.ambiguous.Store(&found)
	return nil
}
