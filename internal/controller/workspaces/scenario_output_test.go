package workspaces

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// outline is what a scenario shows of a workspace. The output lists only the entries that have changed, and "-" for those
// that are gone.
type outline struct {
	// fields are those of the status, by their paths.
	fields map[string]string
	// lines contains each condition, the finalizers, the request in each Pod, and what causes the next reconcile.
	lines map[string]string
}

// hiddenFields differ between runs, or only repeat others.
var hiddenFields = regexp.MustCompile(`^(conditions|base\.(summary|git)|inodes|used|podName|nodeName|lastNodeName|target|historyBytes|storeID)|(At|UID|[dD]igest|\.addedBytes|\.bytes|\.diskBytes)$`)

var storeDir = regexp.MustCompile(`team/[0-9a-f]{16}-[\w-]+`)

// show returns the lines for the changes since the last call.
func (s *story) show(next outline) (output []string) {
	var fields []string
	for _, path := range changedKeys(s.shown.fields, next.fields) {
		value := cmp.Or(next.fields[path], "-")
		if strings.Contains(value, " ") {
			output = append(output, path+": "+value)
		} else {
			fields = append(fields, path+"="+value)
		}
	}
	if len(fields) > 0 {
		output = slices.Insert(output, 0, "status: "+strings.Join(fields, " "))
	}
	for _, key := range changedKeys(s.shown.lines, next.lines) {
		output = append(output, key+": "+cmp.Or(next.lines[key], "-"))
	}
	s.shown = next
	return output
}

func changedKeys(before, after map[string]string) []string {
	keys := slices.AppendSeq(slices.Collect(maps.Keys(before)), maps.Keys(after))
	slices.Sort(keys)
	return slices.DeleteFunc(slices.Compact(keys), func(key string) bool { return before[key] == after[key] })
}

// outlineOf describes a workspace just after its reconcile, which has returned err.
func (w *world) outlineOf(s *story, err error) outline {
	v := outline{fields: map[string]string{}, lines: map[string]string{}}
	encoded, encodingErr := json.Marshal(s.object.Status)
	w.must(encodingErr)
	var status any
	w.must(json.Unmarshal(encoded, &status))
	flatten(v.fields, "", status)
	maps.DeleteFunc(v.fields, func(path, _ string) bool { return hiddenFields.MatchString(path) })

	for _, c := range s.object.Status.Conditions {
		v.lines[c.Type] = fmt.Sprintf("%s, %s: %s", c.Status, c.Reason, c.Message)
	}
	v.lines["finalizers"] = strings.ReplaceAll(strings.Join(s.object.Finalizers, " "), v1alpha1.GroupVersion.Group+"/", "")
	v.lines["next"] = w.describeNext(s, err)
	for _, c := range w.copies {
		if c.workspace == s.object.Name {
			v.lines["request to "+c.id] = describeRequest(s.object, w.requestTo(c))
		}
	}
	return v
}

// flatten adds the leaves of decoded JSON to fields.
func flatten(fields map[string]string, path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for key, member := range value {
			flatten(fields, strings.TrimPrefix(path+"."+key, "."), member)
		}
	case []any:
		for i, element := range value {
			flatten(fields, fmt.Sprintf("%s[%d]", path, i), element)
		}
	case float64:
		fields[path] = fmt.Sprint(int64(value))
	default:
		fields[path] = fmt.Sprint(value)
	}
}

// describeNext lists what the last reconcile has started in order to continue without an event.
func (w *world) describeNext(s *story, err error) string {
	polled, _ := w.poller.get(workers.RequestFor(s.object))
	return joinIf(map[string]bool{
		fmt.Sprint("retry after the error: ", err):                                err != nil,
		fmt.Sprint("reconcile in ", w.result.RequeueAfter):                        w.result.RequeueAfter > 0,
		"expire at " + w.clock.Now().Add(w.expiresIn).UTC().Format(time.DateTime): w.expiresIn > 0,
		"history worker":             s.work != nil,
		"poll for a change":          polled.expects == expectsChange,
		"poll for the lost writer":   polled.expects == expectsLostWriter,
		"poll for recovered changes": polled.expects == expectsRecovery,
	})
}

func describeRequest(o *v1alpha1.Workspace, request grant.SaveRequest) string {
	isForPromotion := strings.HasSuffix(request.UID, "-promotion")
	return joinIf(map[string]bool{
		fmt.Sprint("save ", request.Number):                   request.Number > 0 && !isForPromotion,
		fmt.Sprint("save for the promotion ", request.Number): isForPromotion,
		"stale":                         request.Number > 0 && strings.TrimSuffix(request.UID, "-promotion") != string(o.UID),
		"with the note " + request.Note: request.Note != "",
		fmt.Sprint("read the record ", request.Record): request.Record > 0,
	})
}

// joinIf sorts and joins the texts whose condition holds.
func joinIf(texts map[string]bool) string {
	maps.DeleteFunc(texts, func(_ string, holds bool) bool { return !holds })
	return strings.Join(slices.Sorted(maps.Keys(texts)), ", ")
}

// describeHead sums up the newest record of a workspace.
func (w *world) describeHead(o *v1alpha1.Workspace) string {
	head, err := w.series(o).Head(w.Context())
	if err != nil {
		return "no record"
	}
	var kept []string
	for _, c := range head.Checkpoints {
		pin := head.PinOf(c.Number)
		marks := joinIf(map[string]bool{
			"pinned": pin.ObjectUID != "", "forked as " + records.ListForks(pin.Forks): len(pin.Forks) > 0, "note " + c.Note: c.Note != "",
		})
		kept = append(kept, strings.TrimSuffix(fmt.Sprintf("%d(%s)", c.Number, marks), "()"))
	}
	return strings.TrimSuffix(fmt.Sprintf("record %d: ", head.Number)+joinIf(map[string]bool{
		"checkpoints " + strings.Join(kept, " "):              len(kept) > 0,
		"locked by " + head.Writer.ID:                         head.IsOpen(),
		fmt.Sprint("keep the last ", head.Keep.Last):          head.Keep.Last > 0,
		fmt.Sprint("budget ", head.Object.HistoryBudget):      head.Object.HistoryBudget > 0,
		fmt.Sprint("generation ", head.Generation):            head.Generation > 0,
		fmt.Sprintf("rewind %d pending", head.Rewind.Request): head.Rewind.Pending,
		fmt.Sprintf("drop %d pending", head.Drop.Request):     head.Drop.Pending,
		"retained": !head.DeletedAt.IsZero(), "purged": head.Purged,
	}), ": ")
}

var shownAuditFields = regexp.MustCompile(` (action|code|reason|request)=\S+`)

// takeAuditAndEvents returns what was logged and emitted since the last call.
func (w *world) takeAuditAndEvents() (output []string) {
	for line := range strings.Lines(w.audit.String()) {
		fields := strings.Join(shownAuditFields.FindAllString(line, -1), "")
		output = append(output, "audit: "+strings.TrimPrefix(fields, " action="))
	}
	w.audit.Reset()
	for recorded := w.events.Events; len(recorded) > 0; {
		output = append(output, "event: "+strings.Fields(<-recorded)[1])
	}
	return output
}
