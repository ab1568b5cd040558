package snapshots

import (
	"strconv"
	"testing"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/workers"
)

func TestSlotsLeaveWorkersToOtherNamespaces(t *testing.T) {
	var l slots
	var releases []func()
	acquire := func(namespace, user string) bool {
		s := &v1alpha1.MountSnapshot{}
		s.Namespace, s.Spec.User = namespace, user
		release, err := l.acquire(s)
		if err == nil {
			releases = append(releases, release)
		}
		return err == nil
	}
	for user := range workers.Count {
		acquire("red", strconv.Itoa(user))
	}
	if len(releases) == workers.Count || !acquire("blue", "0") {
		t.Fatalf("one namespace blocks another with %d snapshots", len(releases))
	}
	releases[0]()
	if !acquire("red", "late") {
		t.Error("a released slot is not used again")
	}
}
