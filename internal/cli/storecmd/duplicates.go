package storecmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// reportDuplicates warns of each copied workspace for whose name and owner the target has a directory that the source
// lacks. The IDs of one name have the same prefix, so this reads no record unless a name has several directories.
func (c *copyRun) reportDuplicates(ctx context.Context, selected []backup.Directory) error {
	inSource, err := backup.Enclosing(ctx, c.source)
	if err != nil {
		return err
	}
	inTarget, err := backup.Enclosing(ctx, c.target)
	if err != nil {
		return err
	}
	isInSource := map[backup.Directory]bool{}
	for _, d := range inSource {
		isInSource[d] = true
	}
	onlyInTarget := map[string][]backup.Directory{}
	for _, d := range slices.DeleteFunc(inTarget, func(d backup.Directory) bool { return isInSource[d] }) {
		onlyInTarget[namePrefix(d)] = append(onlyInTarget[namePrefix(d)], d)
	}
	for _, d := range selected {
		for _, other := range onlyInTarget[namePrefix(d)] {
			isDuplicate, err := c.isDuplicate(ctx, d, other)
			if err != nil {
				return fmt.Errorf("look for a second directory of %s: %w", nameIn(ctx, c.target, d), err)
			}
			if isDuplicate {
				fmt.Fprintf(c.out, "%s: warning: the target also has %s for this name and owner. Both are kept: "+
					"in the target's cluster, choose one with `node-mounts retained choose ID -n %s`\n",
					nameIn(ctx, c.target, d), cmdline.QuotePath(other.String()), cmdline.QuotePath(d.Namespace))
			}
		}
	}
	return nil
}

func namePrefix(d backup.Directory) string {
	digest, _, _ := strings.Cut(d.ID, "-")
	return d.Namespace + "/" + digest
}

// isDuplicate reports whether one workspace could continue either of two directories in the target.
func (c *copyRun) isDuplicate(ctx context.Context, copied, other backup.Directory) (bool, error) {
	var heads []records.Record
	for _, d := range []backup.Directory{copied, other} {
		head, err := backup.BestRecord(ctx, d.In(c.target))
		if isStorageError(err) {
			return false, err
		}
		isDiscarded := head.Object.Temporary && head.IsDeleted()
		if head.Object.Kind != records.KindWorkspace || head.Purged || head.SetAside || isDiscarded {
			return false, nil
		}
		heads = append(heads, head)
	}
	wasUsed := heads[0].WasOpened() || heads[0].Newest().Exists()
	return wasUsed && heads[0].Object.Name == heads[1].Object.Name && ownerOf(heads[0]).Is(ownerOf(heads[1]).Access()), nil
}

func ownerOf(head records.Record) v1alpha1.RetainedOwner {
	return v1alpha1.RetainedOwner{User: head.Object.Owner, Author: head.Object.OwnerIsAuthor, Policy: head.Object.Policy}
}
