package cli_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// store [damaged|git]: the next new MountSnapshot is stored, with files whose names a hostile sandbox has chosen. With
// git, it has an edit of a repository instead.
func (w *world) store(ts *testscript.TestScript, _ bool, args []string) {
	path := "/apis/" + v1alpha1.GroupVersion.String() + "/namespaces/" + namespaceOf(ts) + "/mountsnapshots"
	var all v1alpha1.MountSnapshotList
	next := -1
	ts.Check(wait.PollUntilContextTimeout(context.Background(), 20*time.Millisecond, wait.ForeverTestTimeout, true, func(ctx context.Context) (bool, error) {
		text, err := w.api.Discovery().RESTClient().Get().AbsPath(path).DoRaw(ctx)
		all = v1alpha1.MountSnapshotList{}
		err = errors.Join(err, json.Unmarshal(text, &all))
		next = slices.IndexFunc(all.Items, func(s v1alpha1.MountSnapshot) bool { return !s.Done() })
		return next >= 0, err
	}))
	s := all.Items[next]
	series := records.Series{Storage: storage.Local(w.exportsRoot), Dir: storedir.Dir(s.Namespace, "id-"+s.Name)}
	save := saveHostileNames
	if slices.Contains(args, "git") {
		save = saveEdit
	}
	head, err := save(context.Background(), series)
	ts.Check(err)
	if slices.Contains(args, "damaged") {
		ts.Check(checkpointstest.Flip(context.Background(), series, head.Packs[0], 4))
	}
	ts.Check(w.api.Discovery().RESTClient().Patch(types.MergePatchType).AbsPath(path, s.Name, "status").
		Body(fmt.Appendf(nil, `{"status": {"digest": %q}}`, head.Newest().Root)).Do(context.Background()).Error())
	w.report(ts, false, []string{s.Name, "True", v1alpha1.ReasonStored})
}

func saveHostileNames(ctx context.Context, series records.Series) (records.Record, error) {
	return checkpointstest.Save(ctx, series, map[string]string{
		".git/index": "", "README.md": "read me\n", "vendor/.git": "", "x\x1b[2J\nD\tforged": "", "y\u009b2J\x7f": "", "\xff.txt": "",
	})
}

func saveEdit(ctx context.Context, series records.Series) (records.Record, error) {
	history := checkpointstest.History{
		URL: "https://example.org/app", Commit: strings.Repeat("a", 40),
		Turns: []checkpointstest.Turn{{Files: map[string]string{"main": "new\n", "run.log": ""}}},
		Git:   map[string]string{".gitignore": "*.log\n", "main": "old\n"},
	}
	if _, err := series.Commit(ctx, records.Record{}); err != nil {
		return records.Record{}, err
	}
	return history.Save(ctx, series)
}
