package cli_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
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

// store [damaged]: the next new MountSnapshot is stored, with files whose names a hostile sandbox has chosen.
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
	head, err := checkpointstest.Save(context.Background(), series, map[string]string{
		".git/index": "", "README.md": "read me\n", "vendor/.git": "", "x\x1b[2J\nD\tforged": "", "\xff.txt": "",
	})
	ts.Check(err)
	if len(args) > 0 {
		ts.Check(checkpointstest.Flip(context.Background(), series, head.Packs[0], 4))
	}
	ts.Check(w.api.Discovery().RESTClient().Patch(types.MergePatchType).AbsPath(path, s.Name, "status").
		Body(fmt.Appendf(nil, `{"status": {"digest": %q}}`, head.Newest().Root)).Do(context.Background()).Error())
	w.report(ts, false, []string{s.Name, "True", v1alpha1.ReasonStored})
}
