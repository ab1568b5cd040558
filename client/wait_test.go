package client_test

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/await"
)

// statusOf returns a status for the request, with these mounts and failures.
func statusOf(a client.Request, mounted []string, failed map[string]grant.Code) grant.Status {
	st := grant.Status{Hash: a.Hash, State: grant.StateDegraded, Mounted: mounted, Failed: failed}
	if len(mounted) == 0 {
		st.State = grant.StateFailed
	}
	return st
}

type failures = map[string]grant.Code

// still wants a wait for the targets not to end with the status that the Pod has, and
// returns its error at the timeout.
func (p *pod) still(req client.Request, targets ...string) (grant.Status, error) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 300*time.Millisecond)
	defer cancel()
	st, err := p.client.Wait(ctx, req, targets...)
	wants(p.t, err, context.DeadlineExceeded)
	return st, err
}

// stillAfterReading repeats still until the wait has read the Pod's status before its timeout.
func (p *pod) stillAfterReading(req client.Request, targets ...string) (st grant.Status, err error) {
	p.t.Helper()
	await.Until(p.t, "a wait has read the status", func() bool {
		st, err = p.still(req, targets...)
		return st.State != ""
	})
	return st, err
}

func waitContinuesWhilePending(t *testing.T, p *pod) {
	req := p.grants(home("ada"), home("code"))
	result := p.waits(req)
	p.report(statusOf(req, nil, failures{"*": grant.CodeNotReady}))
	fetching := statusOf(req, []string{"ada"}, failures{"code": grant.CodeNotReady})
	p.report(fetching)
	st, err := p.stillAfterReading(req)
	if !reflect.DeepEqual(st, fetching) || err == nil || !strings.Contains(err.Error(), "still pending: code ("+string(grant.CodeNotReady)+")") {
		t.Errorf("at the end of its time: %+v, %v", st, err)
	}
	p.report(ready(req, "ada", "code"))
	if st, err := result(); err != nil || st.State != grant.StateReady {
		t.Errorf("%+v, %v", st, err)
	}
}

func waitEndsWithAFailure(t *testing.T, p *pod) {
	req := p.grants(home("ada"), home("code"))
	result := p.waits(req)
	want := statusOf(req, nil, failures{"ada": grant.CodeMountFailed, "code": grant.CodeNotReady})
	p.report(want)
	if st, err := result(); err != nil || !reflect.DeepEqual(st, want) {
		t.Errorf("%+v, %v", st, err)
	}
	// Who waits for the other alone goes on.
	if st, err := p.stillAfterReading(req, "code"); !reflect.DeepEqual(st, want) || err == nil || strings.Contains(err.Error(), "ada") {
		t.Errorf("%+v, %v", st, err)
	}
}

func TestWaitReturnsOnceTheStatusIsFinalForItsTargets(t *testing.T) {
	const notReady, held, dead, failed = grant.CodeNotReady, grant.CodeHeld, grant.CodeMountDead, grant.CodeMountFailed
	two := []string{"ada", "code"}
	for name, c := range map[string]struct {
		targets []string
		mounted []string
		failed  failures
		missing string // "" where the wait ends
	}{
		"all is mounted":                              {nil, two, nil, ""},
		"nothing is mounted yet":                      {nil, nil, failures{"*": notReady}, "*"},
		"it is mounted, and the container restarts":   {nil, two, failures{"*": notReady}, "*"},
		"one is fetched":                              {nil, two[:1], failures{"code": notReady}, "code"},
		"two are":                                     {nil, nil, failures{"ada": notReady, "code": notReady}, "ada, code"},
		"one has died":                                {nil, two, failures{"ada": dead}, ""},
		"one that was revoked is held":                {nil, two[:1], failures{"code": notReady, "old": held}, ""},
		"a code that is not known":                    {nil, nil, failures{"ada": "NODE_MOUNT_GATEWAY_LATER", "code": notReady}, ""},
		"the set is refused":                          {nil, nil, failures{"*": grant.CodeTooManyMounts, "code": notReady}, ""},
		"mine is mounted, another's is fetched":       {two[:1], two[:1], failures{"code": notReady}, ""},
		"mine is fetched, another's failed":           {two[1:], nil, failures{"ada": failed, "code": notReady}, "code"},
		"mine failed, another's is fetched":           {two[:1], nil, failures{"ada": failed, "code": notReady}, ""},
		"of mine one failed and one is fetched":       {two, nil, failures{"ada": failed, "code": notReady}, ""},
		"mine is fetched, the set is refused":         {two[1:], nil, failures{"*": grant.CodeTooManyMounts, "code": notReady}, ""},
		"mine is mounted, the container starts again": {two[:1], two[:1], failures{"*": notReady}, "*"},
		"mine is remounted while the last is held":    {two, two[:1], failures{"ada": held, "code": notReady}, "code"},
		"what I revoked is held":                      {two, nil, failures{"ada": held, "code": notReady}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, _ := inMemory(t)
				req := p.grants(home("ada"), home("code"))
				p.report(statusOf(req, c.mounted, c.failed))
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				st, err := p.client.Wait(ctx, req, c.targets...)
				if c.missing == "" {
					must(t, err)
				} else {
					wants(t, err, context.DeadlineExceeded)
					want := "still pending: " + strings.ReplaceAll(c.missing, ",", " ("+string(notReady)+"),") + " (" + string(notReady) + ")"
					if err == nil || !strings.Contains(err.Error(), want) {
						t.Errorf("%v, want %q", err, want)
					}
				}
				if len(st.Failed) != len(c.failed) || len(st.Mounted) != len(c.mounted) {
					t.Errorf("the status is %+v", st)
				}
			})
		})
	}
}

// The status of an earlier request does not count for the current one.
func TestWaitReturnsTheZeroStatusIfNoneWasReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := inMemory(t)
		req := p.grants(home("ada"))
		result := p.waits(req)
		p.report(statusOf(req, nil, failures{"ada": grant.CodeNotReady}))
		synctest.Wait()
		p.set(names.Ready, nil)
		st, err := result()
		wants(t, err, context.DeadlineExceeded)
		if st.State != "" || strings.Contains(err.Error(), "still pending") {
			t.Errorf("%+v, %v", st, err)
		}
	})
}

func TestARevocationOnATerminatingPodIsWaitedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := inMemory(t)
		granted := p.grants(home("ada"), home("code"))
		now := p.now()
		now.DeletionTimestamp = new(metav1.Now())
		_, err := p.api.CoreV1().Pods(namespace).Update(t.Context(), now, metav1.UpdateOptions{})
		must(t, err)
		_, err = p.waits(granted)()
		wants(t, err, client.ErrPodTerminating)

		req, err := p.client.Remove(t.Context(), p.PodRef, "code")
		must(t, err)
		result := p.waits(req)
		synctest.Wait()
		p.report(ready(req, "ada"))
		if st, err := result(); err != nil || st.State != grant.StateReady {
			t.Errorf("%+v, %v", st, err)
		}
	})
}

func TestWaitFailsIfThePodTerminatesWhileMountsArePending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := inMemory(t)
		req := p.grants(home("ada"), home("code"))
		want := statusOf(req, []string{"ada"}, failures{"code": grant.CodeNotReady})
		p.report(want)
		result := p.waits(req)
		synctest.Wait()
		now := p.now()
		now.Status.Phase = corev1.PodSucceeded
		_, err := p.api.CoreV1().Pods(namespace).UpdateStatus(t.Context(), now, metav1.UpdateOptions{})
		must(t, err)
		st, err := result()
		wants(t, err, client.ErrPodTerminating)
		if !reflect.DeepEqual(st, want) {
			t.Errorf("the last status is %+v, want %+v", st, want)
		}
	})
}

func TestConflictRetriesStopWithoutADeadline(t *testing.T) {
	for name, change := range map[string]func(context.Context, *pod) error{
		"grant": func(ctx context.Context, p *pod) error {
			_, err := p.client.Grant(ctx, p.PodRef, home("bob"))
			return err
		},
		"add": func(ctx context.Context, p *pod) error {
			_, err := p.client.Add(ctx, p.PodRef, home("bob"))
			return err
		},
		"remove": func(ctx context.Context, p *pod) error { _, err := p.client.Remove(ctx, p.PodRef, "ada"); return err },
		"clear":  func(ctx context.Context, p *pod) error { return p.client.Clear(ctx, p.PodRef) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, api := inMemory(t)
				p.grants(home("ada"))
				tries := 0
				fails(api, "patch", func(n int) error { tries = n; return conflict() })
				start := time.Now()
				err := change(t.Context(), p)
				if took := time.Since(start); !apierrors.IsConflict(err) || took < time.Minute || took > 62*time.Second || tries < 30 {
					t.Errorf("after %v and %d attempts: %v", took, tries, err)
				}
				if err == nil || !strings.Contains(err.Error(), "default/p: every attempt for 1m0s conflicted with another writer") {
					t.Errorf("%v", err)
				}
			})
		})
	}
}

// The words are those of client-go's own limiter, which sends nothing.
func TestATimeoutAfterConflictsIncludesTheConflict(t *testing.T) {
	const long = 2 * time.Minute // more than is tried without a deadline
	for name, last := range map[string]error{
		"it waits":                     nil,
		"the client holds back":        errors.New("client rate limiter Wait returned an error: rate: Wait(n=1) would exceed context deadline"),
		"a request is under way there": context.DeadlineExceeded,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, api := inMemory(t)
				ctx, cancel := context.WithTimeout(t.Context(), long)
				defer cancel()
				fails(api, "patch", func(n int) error {
					if n < 4 || last == nil {
						return conflict()
					}
					if errors.Is(last, context.DeadlineExceeded) {
						<-ctx.Done()
					}
					return last
				})
				start := time.Now()
				_, err := p.client.Add(ctx, p.PodRef, home("ada"))
				wants(t, err, context.DeadlineExceeded)
				if !apierrors.IsConflict(err) || time.Since(start) != long {
					t.Errorf("after %v: %v", time.Since(start), err)
				}
			})
		})
	}
}
