package access

import (
	"testing"

	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
)

func TestUsersTakeTurnsInTheQueue(t *testing.T) {
	q := &turnQueue{byUser: map[string][]reconcile.Request{}, userOf: func(req reconcile.Request) string { return req.Name[:1] }}
	for _, name := range []string{"a1", "a2", "a3", "b1", "c1", "b2"} {
		q.Push(reconcile.Request{NamespacedName: client.ObjectKey{Name: name}})
	}
	var order string
	for q.Len() > 0 {
		order += q.Pop().Name
	}
	if order != "a1b1c1a2b2a3" || len(q.byUser) > 0 {
		t.Errorf("the order is %s, and %v remains", order, q.byUser)
	}
}
