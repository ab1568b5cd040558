package workspaces

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
)

// eventFunc changes the world. subject is the first word after the event's name, and words are the others.
type eventFunc func(subject string, words []string) error

// allEvents returns all events by their names. FIELDS are words such as rewind.request=1 or discard=["a"]: a path in the JSON
// of the changed object, and a value, which can be "now".
func (w *world) allEvents() map[string]eventFunc {
	return map[string]eventFunc{
		// Users.
		"create": w.createObject,                // WORKSPACE FIELDS
		"set":    w.onWorkspace(w.setSpec),      // WORKSPACE FIELDS
		"pin":    w.onWorkspace(w.setPinList),   // WORKSPACE CHECKPOINT...: replaces spec.pins
		"delete": w.onWorkspace(w.deleteObject), // WORKSPACE [purge|force]
		"bind":   w.createBinding,               // WORKSPACE [REASON]: its MountBinding, and why that has failed
		"unbind": w.deleteBinding,               // WORKSPACE
		"policy": w.setPolicy,                   // allows|denies

		// Node agents. Each writer has a Pod of its own.
		"mount":      w.onWorkspace(w.mountCopy), // WORKSPACE WRITER [NODE]
		"save":       w.onCopy(w.saveCopy),       // WRITER FILE[:SIZE]...: commits and reports, which takes a second
		"report":     w.onCopy(w.reportOnCopy),   // WRITER FIELDS
		"respond":    w.onCopy(w.respond),        // WRITER [FAILURE]: ends the requested save
		"rewind":     w.onCopy(w.rewindCopy),     // WRITER [busy]: commits the result, and does not report it yet
		"revoke":     w.onCopy(w.revokeCopy),     // WRITER
		"delete-pod": w.onCopy(w.deletePodOf),    // WRITER
		"release":    w.onCopy(w.releaseCopy),    // WRITER: also revokes
		"reply":      w.replyToInquiries,         // NODE present|missing

		// The cluster and the store.
		"node":   w.setNode,                  // NODE ready|not-ready|out-of-service|deleted
		"agent":  w.setAgent,                 // NODE ready|not-ready|terminating|deleted
		"api":    w.setAPIFault,              // up|nodes|pods|pod-reads: reads of Nodes, or writes or reads of Pods, fail
		"store":  w.changeStore,              // up|down|read-only|full|flaky|flaky-read|backed-up|restored|emptied|replaced
		"record": w.onWorkspace(w.commitTo),  // WORKSPACE FIELDS: commits what no other event does
		"work":   w.onWorkspace(w.runWorker), // WORKSPACE: the history worker runs
		"wait":   w.wait,                     // DURATION
	}
}

// apply makes the event on a line happen. It returns an error if that is impossible.
func (w *world) apply(line string) error {
	words := strings.Fields(line)
	if len(words) < 2 || w.allEvents()[words[0]] == nil {
		w.Fatalf("not an event with a subject: %s", line)
	}
	return w.allEvents()[words[0]](words[1], words[2:])
}

func (w *world) onWorkspace(change func(*v1alpha1.Workspace, []string) error) eventFunc {
	return func(name string, words []string) error {
		if o := w.find(name); o != nil {
			return change(o, words)
		}
		return errors.New("there is no such workspace")
	}
}

// oneOf returns word, which must be among the choices.
func (w *world) oneOf(word string, choices ...string) string {
	if !slices.Contains(choices, word) {
		w.Fatalf("%q is not one of %q", word, choices)
	}
	return word
}

// optional returns the first word, or "".
func optional(words []string) string { return cmp.Or(words...) }

// setFields applies FIELDS to a struct.
func (w *world) setFields(target any, fields []string) {
	for _, field := range fields {
		path, value, _ := strings.Cut(field, "=")
		if value == "now" {
			value = time.Now().UTC().Format(time.RFC3339)
		}
		if !json.Valid([]byte(value)) {
			value = strconv.Quote(value)
		}
		for _, key := range slices.Backward(strings.Split(path, ".")) {
			value = fmt.Sprintf("{%q:%s}", key, value)
		}
		decoder := json.NewDecoder(bytes.NewBufferString(value))
		decoder.DisallowUnknownFields()
		w.must(decoder.Decode(target))
	}
}

func (w *world) createObject(name string, fields []string) error {
	o := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: w.namespace, Name: name, Generation: 1}}
	o.Spec.Access = w.user
	w.setFields(&o.Spec, fields)
	if err := w.objects.Create(w.Context(), o); err != nil {
		return err
	}
	w.stories[name] = &story{object: o}
	return nil
}

func (w *world) setSpec(o *v1alpha1.Workspace, fields []string) error {
	w.setFields(&o.Spec, fields)
	o.Generation++
	return w.objects.Update(w.Context(), o)
}

func (w *world) setPinList(o *v1alpha1.Workspace, numbers []string) error {
	o.Spec.Pins = make([]v1alpha1.Pin, len(numbers))
	for i, number := range numbers {
		w.setFields(&o.Spec.Pins[i], []string{"checkpoint=" + number})
	}
	return w.setSpec(o, nil)
}

func (w *world) deleteObject(o *v1alpha1.Workspace, words []string) error {
	switch w.oneOf(optional(words), "", "purge", "force") {
	case "purge": // as the clients do
		metav1.SetMetaDataAnnotation(&o.ObjectMeta, v1alpha1.PurgeAnnotation, string(o.UID))
		o.Finalizers = append(o.Finalizers, v1alpha1.PurgeFinalizer)
	case "force":
		o.Finalizers = nil
	}
	w.must(w.objects.Update(w.Context(), o))
	return client.IgnoreNotFound(w.objects.Delete(w.Context(), o))
}

func (w *world) createBinding(name string, words []string) error {
	binding := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: w.namespace, Name: name}}
	binding.Spec.Access = w.user
	binding.Spec.Mounts = []v1alpha1.Mount{{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: name}}}
	if reason := optional(words); reason != "" {
		binding.Status.Conditions = []metav1.Condition{{Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: reason}}
		binding.Status.Mounts = []v1alpha1.MountStatus{{Target: "work", State: v1alpha1.MountFailed, Reason: reason, Message: "the cause"}}
	}
	return w.objects.Create(w.Context(), binding)
}

func (w *world) deleteBinding(name string, _ []string) error {
	return w.objects.Delete(w.Context(), &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: w.namespace, Name: name}})
}

func (w *world) setPolicy(verdict string, _ []string) error {
	p := policy.Default()
	w.must(w.objects.Delete(w.Context(), p))
	if w.oneOf(verdict, "allows", "denies") == "denies" {
		p.Spec.Allow = nil
	}
	return w.objects.Create(w.Context(), p)
}

// nodeCopy is a copy of a workspace on a node.
type nodeCopy struct {
	id, workspace, node string
	writer              checkpoints.Writer
	// entry is nil once the mount is revoked.
	entry      *grant.Mount
	report     grant.WorkspaceReport
	isReleased bool
}

func (w *world) onCopy(change func(*nodeCopy, []string) error) eventFunc {
	return func(id string, words []string) error {
		c := w.copies[id]
		if c == nil || c.isReleased {
			return errors.New("there is no such writer")
		}
		if err := change(c, words); err != nil {
			return err
		}
		return w.annotatePod(c)
	}
}

// podOf returns the Pod of a writer, which has no UID if it does not exist.
func (w *world) podOf(id string) *corev1.Pod {
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: w.namespace, Name: "pod-" + id, Labels: map[string]string{names.Label: "true"}}}
	w.must(client.IgnoreNotFound(w.objects.Get(w.Context(), client.ObjectKeyFromObject(pod), pod)))
	return pod
}

func (w *world) requestTo(c *nodeCopy) grant.SaveRequest {
	return grant.DecodeSaveRequests(w.podOf(c.id).Annotations[names.SaveRequests])[c.id]
}

// annotatePod writes the grant, the ready annotation and the report of a copy, unless its Pod is gone.
func (w *world) annotatePod(c *nodeCopy) error {
	pod := w.podOf(c.id)
	if pod.UID == "" {
		return nil
	}
	pod.Annotations = map[string]string{names.SaveRequests: pod.Annotations[names.SaveRequests]}
	if !c.isReleased {
		pod.Annotations[names.WorkspaceReports] = *grant.WorkspaceReports{c.id: c.report}.Encode()
	}
	if c.entry != nil {
		granted, err := grant.Encode([]grant.Mount{*c.entry})
		w.must(err)
		pod.Annotations[names.Mounts] = granted
		pod.Annotations[names.Ready] = grant.Status{State: grant.StateReady, Copies: []grant.Copy{{ID: c.id, Target: c.entry.Target, Mounted: true}}}.Encode()
	}
	return w.objects.Update(w.Context(), pod)
}

func (w *world) mountCopy(o *v1alpha1.Workspace, words []string) error {
	entry := v1alpha1.Mount{Target: "work"}.Resume(o)
	c := &nodeCopy{id: words[0], workspace: o.Name, node: cmp.Or(optional(words[1:]), "node-1"), entry: &entry}
	c.writer = checkpoints.Writer{Series: w.series(o), ID: c.id, Size: entry.Size}
	c.writer.Series.Session = &records.Session{}
	pod := w.podOf(c.id)
	pod.Spec.NodeName = c.node
	if err := w.objects.Create(w.Context(), pod); err != nil {
		return err
	}
	head, err := c.writer.Series.Update(w.Context(), func(head *records.Record) error {
		writer := records.Writer{ID: c.id, Node: c.node, Pod: pod.Name, PodUID: string(pod.UID)}
		if !o.Prepared() || head.IsDeleted() || !head.Open(writer, entry.Takeover) {
			return errors.New("the workspace cannot be locked")
		}
		head.Base = entry.Base()
		return nil
	})
	if err != nil {
		return err
	}
	c.report = grant.WorkspaceReport{Workspace: o.Ref(), Record: head.Number}
	if !head.Rewind.Pending {
		c.report.Rewind = head.Rewind.Request
	}
	w.copies[c.id] = c
	return w.annotatePod(c)
}

// saveCopy saves a copy whose changes are exactly these files. A writer without the lock saves recovered changes.
func (w *world) saveCopy(c *nodeCopy, paths []string) error {
	w.must(w.wait("1s", nil))
	files := map[string]string{}
	for _, path := range paths {
		files[path] = path
		if _, size, hasSize := strings.Cut(path, ":"); hasSize { // the length of the name keeps the contents apart
			files[path] = checkpointstest.Incompressible(int(new(resource.MustParse(size)).Value()) + len(path))
		}
	}
	head, err := c.writer.Series.Head(w.Context())
	if err != nil {
		return err
	}
	if !head.IsLockedBy(c.id) {
		_, err := checkpointstest.Save(w.Context(), w.series(w.stories[c.workspace].object).Recovered(c.id), files)
		return err
	}
	if head, err = c.writer.Save(w.Context(), head, checkpoints.SaveOptions{}, checkpointstest.Write(w.Context(), files)); err != nil {
		return err
	}
	c.report.Record, c.report.Checkpoint = head.Number, head.Newest().Number
	return w.reportOnCopy(c, nil)
}

// reportOnCopy also clears the report's failure, progress and unsaved changes, unless fields set them.
func (w *world) reportOnCopy(c *nodeCopy, fields []string) error {
	c.report.Failure, c.report.Progress, c.report.UnsavedSince = grant.Failure{}, grant.Progress{}, time.Time{}
	w.setFields(&c.report, fields)
	return nil
}

func (w *world) respond(c *nodeCopy, words []string) error {
	request := w.requestTo(c)
	head, err := c.writer.Series.Head(w.Context())
	if err != nil || request.Number == 0 {
		return cmp.Or(err, errors.New("no save is requested"))
	}
	c.report.Requested = grant.SaveResult{Number: request.Number, UID: request.UID}
	if len(words) > 0 {
		c.report.Requested.Failure = grant.Failure{Code: grant.CodeSaveFailed, Message: strings.Join(words, " ")}
	} else if newest := head.Newest(); newest.Exists() {
		c.report.Requested.Checkpoint = grant.Checkpoint{Number: newest.Number, Digest: newest.Root.String()}
	}
	return nil
}

func (w *world) rewindCopy(c *nodeCopy, words []string) error {
	_, err := c.writer.Update(w.Context(), func(head *records.Record) error {
		switch {
		case !head.Rewind.Pending, head.Rewind.IsPromotion():
			return errors.New("no rewind is pending")
		case w.oneOf(optional(words), "", "busy") == "busy":
			return head.FailRewind(head.Rewind.Request, records.ReasonBusy, "a process uses the workspace")
		}
		return head.CompleteRewind(head.Rewind.Request)
	})
	return err
}

func (w *world) revokeCopy(c *nodeCopy, _ []string) error {
	c.entry = nil
	return nil
}

func (w *world) deletePodOf(c *nodeCopy, _ []string) error {
	return w.objects.Delete(w.Context(), w.podOf(c.id))
}

func (w *world) releaseCopy(c *nodeCopy, _ []string) error {
	if err := c.writer.Series.Release(w.Context(), c.id); err != nil {
		return err
	}
	c.entry, c.isReleased = nil, true
	return nil
}

// agentOf returns the Pod of a node's agent, which has no UID if it does not exist.
func (w *world) agentOf(node string) *corev1.Pod {
	pod := w.podOf("agent-on-" + node)
	pod.Labels = map[string]string{"app": "agent"}
	pod.Spec.NodeName = node
	return pod
}

func (w *world) replyToInquiries(node string, words []string) error {
	hasCopy := w.oneOf(optional(words), "present", "missing") == "present"
	listing, err := inquiry.List(w.Context(), w.files)
	w.must(err)
	return listing.Reply(w.Context(), w.files, string(w.agentOf(node).UID), func(inquiry.Inquiry) bool { return hasCopy })
}

// put creates, updates or deletes a Node or an agent's Pod, whose status setState sets.
func (w *world) put(o client.Object, state string, setState func(isReady corev1.ConditionStatus)) error {
	if state == "deleted" {
		return w.objects.Delete(w.Context(), o)
	}
	isReady := corev1.ConditionFalse
	if state == "ready" {
		isReady = corev1.ConditionTrue
	}
	if setState(isReady); o.GetUID() == "" {
		return w.objects.Create(w.Context(), o)
	}
	w.must(w.objects.Update(w.Context(), o))
	setState(isReady) // the update has ignored the status
	return w.objects.Status().Update(w.Context(), o)
}

func (w *world) setNode(name string, words []string) error {
	state := w.oneOf(optional(words), "ready", "not-ready", "out-of-service", "deleted")
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}}
	w.must(client.IgnoreNotFound(w.objects.Get(w.Context(), client.ObjectKeyFromObject(node), node)))
	node.Spec.Taints = nil
	if state == "out-of-service" {
		node.Spec.Taints = []corev1.Taint{{Key: corev1.TaintNodeOutOfService, Effect: corev1.TaintEffectNoExecute}}
	}
	return w.put(node, state, func(isReady corev1.ConditionStatus) {
		node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: isReady}}
	})
}

func (w *world) setAgent(node string, words []string) error {
	pod := w.agentOf(node)
	if optional(words) == "terminating" {
		pod.Finalizers = []string{"example.org/grace-period"}
		w.must(w.objects.Update(w.Context(), pod))
		return w.objects.Delete(w.Context(), pod)
	}
	return w.put(pod, w.oneOf(optional(words), "ready", "not-ready", "deleted"), func(isReady corev1.ConditionStatus) {
		pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: isReady}}
	})
}

func (w *world) setAPIFault(kind string, _ []string) error {
	w.failingKind = w.oneOf(kind, "up", "nodes", "pods", "pod-reads")
	return nil
}

func (w *world) changeStore(change string, _ []string) error {
	switch change {
	case "backed-up":
		w.backup = w.files.Files()
	case "emptied", "restored":
		for name := range w.files.Files() {
			w.must(w.files.Delete(w.Context(), name))
		}
		if change == "restored" {
			for name, content := range w.backup {
				w.files.Set(name, content)
			}
		}
	case "replaced": // an administrator raises store.generation
		w.settings.Generation++
		w.restart()
	default:
		w.storeFault = w.oneOf(change, "up", "down", "read-only", "full", "flaky", "flaky-read")
	}
	return nil
}

func (w *world) commitTo(o *v1alpha1.Workspace, fields []string) error {
	_, err := w.series(o).Update(w.Context(), func(head *records.Record) error {
		w.setFields(head, fields)
		return nil
	})
	return err
}

func (w *world) runWorker(o *v1alpha1.Workspace, _ []string) error {
	work := w.stories[o.Name].work
	if work == nil {
		return errors.New("no request was handed to a worker")
	}
	_, err := work(w.Context(), workers.RequestFor(o))
	return err
}

func (w *world) wait(duration string, _ []string) error {
	d, err := time.ParseDuration(duration)
	await.Expiry(d) // on the bubble's clock, from which the records take their times
	w.clock.Step(d)
	return err
}
