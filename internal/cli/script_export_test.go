package cli_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/exports/exportstest"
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
	archive, result, err := exportstest.Archive(ts.MkAbs("upper/"+s.Name), map[string]string{
		".git/index": "", "README.md": "read me\n", "vendor/.git": "", "x\x1b[2J\nD\tforged": "", "\xff.txt": "",
	})
	ts.Check(err)
	if len(args) > 0 {
		archive[len(archive)-2]++
	}
	dir := filepath.Join(w.exportsRoot, storedir.Dir(s.Namespace, string(s.UID)))
	ts.Check(errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, storedir.File(result.Digest)), archive, 0o600)))
	ts.Check(w.api.Discovery().RESTClient().Patch(types.MergePatchType).AbsPath(path, s.Name, "status").
		Body(fmt.Appendf(nil, `{"status": {"digest": %q}}`, result.Digest)).Do(context.Background()).Error())
	w.report(ts, false, []string{s.Name, "True", v1alpha1.ReasonStored})
}
