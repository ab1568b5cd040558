package client_test

import (
	"errors"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

func scratch(target string) grant.Mount {
	return grant.Mount{UID: "podmounts/1/scratch", Kind: grant.KindEmpty, Target: target, Mode: grant.CopyOnWrite, Size: 1 << 30}
}

func resetAdvancesOnlyResetAt(t *testing.T, p *pod) {
	p.grants(home("ada"), scratch("tmp"))
	last := ""
	for range 2 {
		req, err := p.client.Reset(t.Context(), p.PodRef, "tmp")
		must(t, err)
		got, err := client.CopyOnWriteMount(req.Annotation, "tmp")
		must(t, err)
		want := scratch("tmp")
		if want.ResetAt = got.ResetAt; got != want || got.ResetAt <= last || len(p.granted()) != 2 {
			t.Errorf("after a reset at %q the grant is %s", last, req.Annotation)
		}
		last = got.ResetAt
	}
	_, err := p.client.Reset(t.Context(), p.PodRef, "ada")
	wants(t, err, client.ErrNotCopyOnWrite)
	_, err = p.client.Reset(t.Context(), p.PodRef, "bob")
	if _, ok := errors.AsType[*client.NotGrantedError](err); !ok {
		t.Errorf("reset of a missing target: %v", err)
	}
}

func updateRetriesWithTheCurrentPod(t *testing.T, p *pod) {
	_, err := p.client.Update(t.Context(), p.PodRef, func(current *corev1.Pod) (string, error) {
		if len(p.granted()) == 0 {
			p.grants(home("ada")) // causes a conflict
		}
		return grant.Merge(current.Annotations[names.Mounts], []grant.Mount{home("bob")})
	})
	if err != nil || len(p.granted()) != 2 {
		t.Errorf("granted %v: %v", p.granted(), err)
	}
}
