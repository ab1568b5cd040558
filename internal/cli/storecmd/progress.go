package storecmd

import (
	"context"
	"fmt"
	"iter"
	"sync"

	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// eachWithProgress runs work on the directories in parallel, and shows how many are finished.
func eachWithProgress[T any](
	ctx context.Context, activity string, directories []backup.Directory, work func(context.Context, backup.Directory) (T, error),
) iter.Seq2[backup.Directory, backup.Outcome[T]] {
	var mu sync.Mutex // guards finished
	finished := 0
	advance := func(n int) {
		mu.Lock()
		defer mu.Unlock()
		finished += n
		progress.From(ctx).Show(fmt.Sprintf("%s: %d of %s", activity, finished, cmdline.Plural(len(directories), "directory", "directories")))
	}
	advance(0)
	return backup.Each(ctx, directories, func(ctx context.Context, d backup.Directory) (T, error) {
		defer advance(1)
		return work(ctx, d)
	})
}

// meteredStorage adds the size of each read to the progress line.
type meteredStorage struct {
	storage.Storage
	line *progress.Line
}

func (s meteredStorage) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	n, err := s.Storage.ReadAt(ctx, name, p, offset)
	s.line.AddBytes(n)
	return n, err
}
