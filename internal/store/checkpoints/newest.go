package checkpoints

import (
	"context"

	"github.com/datalayer/node-mounts/internal/store/records"
)

// DamagedFiles returns the files of head's newest checkpoint that known damage still affects. It costs far less than
// [Check], because it reads the chunks of files only from packs that are marked as damaged. Without the lock, it can
// mistake a prune for damage.
func DamagedFiles(ctx context.Context, series records.Series, head records.Record) (files Files, _ error) {
	in, err := newInspector(ctx, series.Packs(), marked(head.Packs, head.Missing))
	if err != nil {
		return Files{}, err
	}
	defer in.close()
	err = in.damagedPaths(ctx, head.Newest().Root, files.add)
	return files, err
}
