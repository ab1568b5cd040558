package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/kubetest"
	"github.com/datalayer/node-mounts/internal/node/kube"
	"github.com/datalayer/node-mounts/test/apiserver"
)

const (
	namespace = "default"
	commit    = "3f2a9c0d5b7e41868d0c1f2b3a4d5e6f708192a3"
)

var names = grant.NamesFor("")

// suite is what holds on every Kubernetes API, the one in memory and a real one.
func suite() map[string]func(*testing.T, *pod) {
	return map[string]func(*testing.T, *pod){
		"a grant removes the old status":                          grantRemovesTheOldStatus,
		"Clear removes the status too":                            clearRemovesTheStatus,
		"writers at once lose nothing":                            writersAtOnceLoseNothing,
		"a Pod that keeps changing loses its mounts":              aChangingPodLosesItsMounts,
		"what another writer granted stays":                       othersGrantsStay,
		"removing what is not granted writes nothing":             removingWhatIsNotGrantedWritesNothing,
		"an annotation that cannot be read is not overwritten":    unreadableIsNotMerged,
		"Wait returns only the status of its own set":             waitReturnsItsStatus,
		"Wait continues after a transient code":                   waitContinuesWhilePending,
		"Wait returns a failure despite transient codes":          waitEndsWithAFailure,
		"the status of an earlier equal set is ignored":           equalSetGetsItsOwnStatus,
		"a wait for a set that was replaced ends":                 replacedSetEndsTheWait,
		"a set of other kinds is another set, with the same hash": otherKindsAreAnotherSet,
		"Wait fails if the Pod is deleted":                        waitEndsWithThePod,
		"a wait for a Pod that finishes ends":                     waitEndsWithAFinishedPod,
		"a recreated Pod is a different Pod":                      recreatedPodIsAnotherPod,
		"a wait lasts as long as its context":                     waitLastsAsLongAsItsContext,
		"a Pod without a grant has nothing to wait for":           nothingToWaitFor,
		"Reset discards the mounted copy and no other":            resetDiscardsTheMountedCopy,
		"a copy can be discarded without a grant":                 discardNeedsNoGrant,
		"a Pod lists its attachments without their sources":       aPodListsItsAttachments,
	}
}

func TestInMemory(t *testing.T) {
	for name, test := range suite() {
		t.Run(name, func(t *testing.T) {
			client, err := kubetest.NewClient()
			must(t, err)
			test(t, newPod(t, client, "p"))
		})
	}
}

func TestOnARealAPIServer(t *testing.T) {
	s := apiserver.Start(t)
	t.Run("suite", func(t *testing.T) {
		i := 0
		for name, test := range suite() {
			i++
			p := newPod(t, s.Client(t), fmt.Sprintf("p-%d", i))
			t.Run(name, func(t *testing.T) {
				p.t = t
				test(t, p)
			})
		}
	})
	t.Run("a wait survives watches that end", func(t *testing.T) { waitSurvivesWatchesThatEnd(t, s) })
	t.Run("a refusal of the API comes through", func(t *testing.T) { refusalsComeThrough(t, s) })
	t.Run("Secrets are a Pod's", func(t *testing.T) { secretsAreOwned(t, s) })
	t.Run("templates", func(t *testing.T) { podsAreCreatedAsMade(t, s.Client(t)) })
}

// pod is a Pod of a test with the client that grants on it.
type pod struct {
	t      *testing.T
	api    kube.Client
	client *client.Client
	client.PodRef
}

func newPod(t *testing.T, api kube.Client, name string) *pod {
	t.Helper()
	p := &pod{t: t, api: api, client: client.New(api.CoreV1(), names), PodRef: client.PodRef{Namespace: namespace, Name: name}}
	p.create()
	return p
}

func (p *pod) create() {
	p.t.Helper()
	_, err := p.api.CoreV1().Pods(namespace).Create(p.t.Context(), &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: p.Name, Namespace: namespace, Annotations: map[string]string{"other": "stays"}},
		Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: "runtime", Image: "sandbox"}}},
	}, metav1.CreateOptions{})
	must(p.t, err)
}

func (p *pod) delete() {
	p.t.Helper()
	now := int64(0)
	must(p.t, p.api.CoreV1().Pods(namespace).Delete(p.t.Context(), p.Name, metav1.DeleteOptions{GracePeriodSeconds: &now}))
}

func (p *pod) now() *corev1.Pod {
	p.t.Helper()
	now, err := p.api.CoreV1().Pods(namespace).Get(p.t.Context(), p.Name, metav1.GetOptions{})
	must(p.t, err)
	return now
}

// set writes one annotation with a plain patch; nil removes it.
func (p *pod) set(name string, text *string) {
	p.t.Helper()
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{"annotations": map[string]*string{name: text}}})
	must(p.t, err)
	_, err = p.api.CoreV1().Pods(namespace).Patch(p.t.Context(), p.Name, types.MergePatchType, body, metav1.PatchOptions{})
	must(p.t, err)
}

func (p *pod) report(st grant.Status) {
	p.t.Helper()
	text := st.Encode()
	p.set(names.Ready, &text)
}

func (p *pod) hasStatus() bool {
	_, ok := p.now().Annotations[names.Ready]
	return ok
}

func (p *pod) granted() []string { return grant.Decode(p.now().Annotations[names.Mounts]).Targets() }

func (p *pod) grants(mounts ...grant.Mount) client.Request {
	p.t.Helper()
	req, err := p.client.Grant(p.t.Context(), p.PodRef, mounts...)
	must(p.t, err)
	return req
}

// waits begins to wait and returns what gives the result.
func (p *pod) waits(req client.Request) func() (grant.Status, error) {
	type result struct {
		st  grant.Status
		err error
	}
	ctx, cancel := context.WithTimeout(p.t.Context(), time.Minute)
	p.t.Cleanup(cancel)
	done := make(chan result, 1)
	go func() {
		st, err := p.client.Wait(ctx, req)
		done <- result{st, err}
	}()
	return func() (grant.Status, error) {
		r := <-done
		return r.st, r.err
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wants(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%v, want %v", err, want)
	}
}

func home(target string) grant.Mount {
	return grant.Mount{Kind: grant.KindHome, Source: "home/users/" + target, Target: target, AllowExec: true}
}

func ready(a client.Request, mounted ...string) grant.Status {
	return grant.Status{Hash: a.Hash, State: grant.StateReady, Mounted: mounted}
}

func grantRemovesTheOldStatus(t *testing.T, p *pod) {
	p.report(grant.Status{Hash: "old", State: grant.StateReady})
	req := p.grants(home("ada"))
	now := p.now()
	set := grant.Decode(now.Annotations[names.Mounts])
	if set.Hash != req.Hash || len(set.Mounts) != 1 || req.Annotation != now.Annotations[names.Mounts] || req.UID != now.UID {
		t.Errorf("asked %+v, the Pod has %q", req, now.Annotations)
	}
	if p.hasStatus() || now.Annotations["other"] != "stays" {
		t.Errorf("the Pod has %q", now.Annotations)
	}
}

func clearRemovesTheStatus(t *testing.T, p *pod) {
	p.report(ready(p.grants(home("ada")), "ada"))
	for range 2 { // the second finds nothing
		must(t, p.client.Clear(t.Context(), p.PodRef))
		if now := p.now().Annotations; len(now) != 1 || now["other"] != "stays" {
			t.Errorf("the Pod has %q", now)
		}
	}
}

// Writers conflict with each other, and with a client that keeps updating another annotation.
func writersAtOnceLoseNothing(t *testing.T, p *pod) {
	p.grants(home("old"), home("going"))
	const writers = 12
	want := []string{"old"}
	var group sync.WaitGroup
	errs := make(chan error, writers+1)
	for i := range writers {
		target := fmt.Sprintf("t%02d", i)
		want = append(want, target)
		group.Go(func() {
			_, err := p.client.Add(t.Context(), p.PodRef, home(target))
			errs <- err
		})
	}
	group.Go(func() {
		_, err := p.client.Remove(t.Context(), p.PodRef, "going")
		errs <- err
	})
	for i := range writers {
		text := fmt.Sprint(i)
		p.set("status", &text)
	}
	group.Wait()
	for range writers + 1 {
		must(t, <-errs)
	}
	slices.Sort(want)
	if got := p.granted(); !slices.Equal(got, want) {
		t.Errorf("granted %v, want %v", got, want)
	}
}

func othersGrantsStay(t *testing.T, p *pod) {
	theirs := `{"hash":"theirs","mounts":[{"kind":"later","source":"x","target":"later","extra":1},{"source":"data","target":"data","mode":"ro"}]}`
	p.set(names.Mounts, &theirs)
	req, err := p.client.Add(t.Context(), p.PodRef, home("ada"))
	must(t, err)
	if got := p.granted(); !slices.Equal(got, []string{"ada", "data", "later"}) || req.Hash == "theirs" {
		t.Errorf("granted %v, asked %+v", got, req)
	}
	_, err = p.client.Remove(t.Context(), p.PodRef, "later", "ada")
	must(t, err)
	if got := p.granted(); !slices.Equal(got, []string{"data"}) {
		t.Errorf("granted %v", got)
	}
}

func removingWhatIsNotGrantedWritesNothing(t *testing.T, p *pod) {
	p.report(ready(p.grants(home("ada")), "ada"))
	before := p.now().ResourceVersion
	_, err := p.client.Remove(t.Context(), p.PodRef, "ada", "bob", "eve")
	var not *client.NotGrantedError
	if !errors.As(err, &not) || !slices.Equal(not.Targets, []string{"bob", "eve"}) {
		t.Errorf("%v", err)
	}
	if now := p.now(); now.ResourceVersion != before {
		t.Errorf("the Pod was written: %q", now.Annotations)
	}
	must(t, p.client.Clear(t.Context(), p.PodRef))
	if _, err := p.client.Remove(t.Context(), p.PodRef, "ada"); !errors.As(err, &not) {
		t.Errorf("without a grant: %v", err)
	}
}

func unreadableIsNotMerged(t *testing.T, p *pod) {
	broken := `{"mounts":`
	p.set(names.Mounts, &broken)
	for what, try := range map[string]func() (client.Request, error){
		"add":    func() (client.Request, error) { return p.client.Add(t.Context(), p.PodRef, home("ada")) },
		"remove": func() (client.Request, error) { return p.client.Remove(t.Context(), p.PodRef, "ada") },
	} {
		var refusal *grant.Refusal
		if _, err := try(); !errors.Is(err, client.ErrUnreadableGrant) || !errors.As(err, &refusal) || refusal.Code != grant.CodeInvalidGrant {
			t.Errorf("%s: %v", what, err)
		}
	}
	if now := p.now().Annotations[names.Mounts]; now != broken {
		t.Errorf("the Pod has %q", now)
	}
	// Its status has no hash, and can be waited for all the same.
	req, err := p.client.CurrentRequest(t.Context(), p.PodRef)
	must(t, err)
	result := p.waits(req)
	want := grant.Status{State: grant.StateFailed, Failed: map[string]grant.Code{"*": grant.CodeInvalidGrant}}
	p.report(want)
	if st, err := result(); err != nil || st.Failed["*"] != grant.CodeInvalidGrant {
		t.Errorf("%+v, %v", st, err)
	}
	p.grants(home("ada"))
}

func waitReturnsItsStatus(t *testing.T, p *pod) {
	req := p.grants(home("ada"))
	result := p.waits(req)
	p.report(grant.Status{Hash: "0000000000000000", State: grant.StateReady, Mounted: []string{"other"}})
	garbage := `{"hash":"` + req.Hash + `","state":"splendid"}`
	p.set(names.Ready, &garbage)
	p.set(names.Ready, nil)
	p.report(grant.Status{Hash: req.Hash, State: grant.StateDegraded, Failed: map[string]grant.Code{"ada": grant.CodeMountFailed}})
	st, err := result()
	if err != nil || st.State != grant.StateDegraded || st.Failed["ada"] != grant.CodeMountFailed {
		t.Errorf("%+v, %v", st, err)
	}
	// The status is still there: waiting again ends at once.
	if again, err := p.waits(req)(); err != nil || again.Hash != req.Hash {
		t.Errorf("%+v, %v", again, err)
	}
}

func equalSetGetsItsOwnStatus(t *testing.T, p *pod) {
	first := p.grants(home("ada"))
	p.report(ready(first, "ada"))
	second := p.grants(home("ada"))
	if first.Hash != second.Hash || p.hasStatus() {
		t.Fatalf("asked %+v, then %+v", first, second)
	}
	result := p.waits(second)
	p.report(grant.Status{Hash: second.Hash, State: grant.StateFailed, Failed: map[string]grant.Code{"ada": grant.CodeMountFailed}})
	if st, err := result(); err != nil || st.State != grant.StateFailed {
		t.Errorf("%+v, %v", st, err)
	}
}

func replacedSetEndsTheWait(t *testing.T, p *pod) {
	result := p.waits(p.grants(home("ada")))
	p.grants(home("bob"))
	_, err := result()
	wants(t, err, client.ErrSuperseded)
	req := p.grants(home("ada"))
	must(t, p.client.Clear(t.Context(), p.PodRef))
	_, err = p.waits(req)()
	wants(t, err, client.ErrSuperseded)
}

func otherKindsAreAnotherSet(t *testing.T, p *pod) {
	one := home("ada")
	other := one
	other.Kind = grant.KindSharedFolder
	first, second := p.grants(one), p.grants(other)
	p.report(ready(second, "ada"))
	if first.Hash != second.Hash {
		t.Fatalf("the hashes are %s and %s", first.Hash, second.Hash)
	}
	_, err := p.waits(first)()
	wants(t, err, client.ErrSuperseded)
}

func waitEndsWithThePod(t *testing.T, p *pod) {
	result := p.waits(p.grants(home("ada")))
	p.delete()
	// A real server first reports the deletion timestamp.
	_, err := result()
	if !errors.Is(err, client.ErrPodNotFound) && !errors.Is(err, client.ErrPodTerminating) {
		t.Error(err)
	}
	_, err = p.waits(client.Request{PodRef: p.PodRef})()
	wants(t, err, client.ErrPodNotFound)
	_, err = p.client.Grant(t.Context(), p.PodRef, home("ada"))
	wants(t, err, client.ErrPodNotFound)
	wants(t, p.client.Clear(t.Context(), p.PodRef), client.ErrPodNotFound)
	_, err = p.client.CurrentRequest(t.Context(), p.PodRef)
	wants(t, err, client.ErrPodNotFound)
}

func waitEndsWithAFinishedPod(t *testing.T, p *pod) {
	req := p.grants(home("ada"))
	result := p.waits(req)
	now := p.now()
	now.Status.Phase = corev1.PodSucceeded
	_, err := p.api.CoreV1().Pods(namespace).UpdateStatus(t.Context(), now, metav1.UpdateOptions{})
	must(t, err)
	_, err = result()
	wants(t, err, client.ErrPodTerminating)
	for what, try := range map[string]func() (client.Request, error){
		"grant": func() (client.Request, error) { return p.client.Grant(t.Context(), p.PodRef, home("bob")) },
		"add":   func() (client.Request, error) { return p.client.Add(t.Context(), p.PodRef, home("bob")) },
	} {
		if _, err := try(); !errors.Is(err, client.ErrPodTerminating) {
			t.Errorf("%s: %v", what, err)
		}
	}
	// Mounts can still be revoked, and an existing status still counts.
	p.report(ready(req, "ada"))
	if st, err := p.waits(req)(); err != nil || st.State != grant.StateReady {
		t.Errorf("%+v, %v", st, err)
	}
	_, err = p.client.Remove(t.Context(), p.PodRef, "ada")
	must(t, err)
	p.grants()
}

func recreatedPodIsAnotherPod(t *testing.T, p *pod) {
	p.UID = p.now().UID
	req := p.grants(home("ada"))
	p.delete()
	p.create()
	text := req.Annotation
	p.set(names.Mounts, &text)
	p.report(ready(req, "ada"))
	_, err := p.waits(req)()
	wants(t, err, client.ErrPodNotFound)
	before := p.now().ResourceVersion
	_, err = p.client.Grant(t.Context(), p.PodRef, home("ada"))
	wants(t, err, client.ErrPodNotFound)
	_, err = p.client.Add(t.Context(), p.PodRef, home("ada"))
	wants(t, err, client.ErrPodNotFound)
	if now := p.now(); now.ResourceVersion != before {
		t.Errorf("the second Pod was written: %q", now.Annotations)
	}
}

func waitLastsAsLongAsItsContext(t *testing.T, p *pod) {
	req := p.grants(home("ada"))
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := p.client.Wait(ctx, req)
	wants(t, err, context.DeadlineExceeded)
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		t.Errorf("it ended before its context: %v", err)
	}
}

func nothingToWaitFor(t *testing.T, p *pod) {
	_, err := p.client.CurrentRequest(t.Context(), p.PodRef)
	wants(t, err, client.ErrNoGrant)
	want := p.grants(home("ada"), home("bob"))
	got, err := p.client.CurrentRequest(t.Context(), p.PodRef)
	if err != nil || got != want {
		t.Errorf("asked %+v, %v, want %+v", got, err, want)
	}
}

// interfering calls before ahead of each patch.
type interfering struct {
	corev1client.PodInterface
	before func()
}

func (i interfering) Pods(string) corev1client.PodInterface { return i }

func (i interfering) Patch(ctx context.Context, name string, kind types.PatchType, data []byte, o metav1.PatchOptions, sub ...string) (*corev1.Pod, error) {
	i.before()
	return i.PodInterface.Patch(ctx, name, kind, data, o, sub...)
}

func aChangingPodLosesItsMounts(t *testing.T, p *pod) {
	p.report(ready(p.grants(home("ada"), home("bob")), "ada", "bob"))
	patches := 0
	client := client.New(interfering{p.api.CoreV1().Pods(namespace), func() {
		patches++
		p.set("tenant", new(fmt.Sprint(patches)))
		if patches == 2 { // another writer's grant must not be lost
			_, err := p.client.Add(t.Context(), p.PodRef, home("carol"))
			must(t, err)
		}
	}}, names)
	req, err := client.Remove(t.Context(), p.PodRef, "bob")
	must(t, err)
	if targets := grant.Decode(req.Annotation).Targets(); !slices.Equal(targets, []string{"ada", "carol"}) {
		t.Errorf("the Pod has %v", targets)
	}
	p.report(ready(req, "ada", "carol"))
	must(t, client.Clear(t.Context(), p.PodRef))
	if annotations := p.now().Annotations; len(annotations) != 2 {
		t.Errorf("the Pod has %v", annotations)
	}
}
