package client_test

import (
	"testing"
	"testing/synctest"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

func running(ids ...string) corev1.PodStatus {
	var st corev1.PodStatus
	for _, id := range ids {
		st.ContainerStatuses = append(st.ContainerStatuses, corev1.ContainerStatus{
			ContainerID: id, State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}},
		})
	}
	return st
}

func TestAStatusIsStaleOnceItsContainersHaveExited(t *testing.T) {
	exited := corev1.PodStatus{ContainerStatuses: []corev1.ContainerStatus{{
		ContainerID: "a", State: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: 255}},
	}}}
	notReady := func(containersReady corev1.ConditionStatus, reason string) corev1.PodStatus {
		st := running("a")
		st.Conditions = []corev1.PodCondition{
			{Type: corev1.PodReady, Status: corev1.ConditionFalse, Reason: reason}, {Type: corev1.ContainersReady, Status: containersReady},
		}
		return st
	}
	a, none := []string{"a"}, []string{grant.NoContainer}
	for name, c := range map[string]struct {
		containers []string
		pod        corev1.PodStatus
		stale      bool
	}{
		"the container runs":                {a, running("a"), false},
		"a second one was reported later":   {a, running("b", "a"), false},
		"one of two has restarted":          {[]string{"a", "b"}, running("c", "b"), false},
		"a sidecar runs":                    {a, corev1.PodStatus{InitContainerStatuses: running("a").ContainerStatuses}, false},
		"rebooted, not started yet":         {a, exited, true},
		"rebooted and started":              {a, running("c"), true},
		"written while nothing ran":         {none, exited, false},
		"written while nothing ran, before": {none, running("c"), true},
		"written by another agent":          {nil, running("c"), false},
		"the node is down":                  {a, notReady(corev1.ConditionTrue, ""), true},
		"a readiness probe fails":           {a, notReady(corev1.ConditionFalse, "ContainersNotReady"), false},
		"a readiness gate is closed":        {a, notReady(corev1.ConditionTrue, "ReadinessGatesNotReady"), false},
	} {
		st, err := grant.DecodeStatus(grant.Status{State: grant.StateReady, Mounted: []string{"ada"}, Containers: c.containers}.Encode())
		must(t, err)
		if got := client.IsStale(&corev1.Pod{Status: c.pod}, st); got != c.stale {
			t.Errorf("%s: Stale = %v", name, got)
		}
	}
}

func TestWaitIgnoresAStatusFromBeforeAReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := inMemory(t)
		req := p.grants(home("ada"))
		now := p.now()
		now.Status = running("after")
		_, err := p.api.CoreV1().Pods(namespace).UpdateStatus(t.Context(), now, metav1.UpdateOptions{})
		must(t, err)
		st := ready(req, "ada")
		st.Containers = []string{"before"}
		p.report(st)
		if got, _ := p.still(req); got.State != "" {
			t.Errorf("the wait returns %+v", got)
		}
		st.Containers = []string{"after"}
		p.report(st)
		_, err = p.client.Wait(t.Context(), req)
		must(t, err)
	})
}
