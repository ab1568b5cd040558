package client_test

import (
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

func scratch(target string) grant.Mount {
	return grant.Mount{UID: "mountbindings/1/scratch", Kind: grant.KindEmpty, Target: target, Mode: grant.CopyOnWrite, Size: 1 << 30}
}

func resetDiscardsTheMountedCopy(t *testing.T, p *pod) {
	granted := p.grants(home("ada"), scratch("tmp"))
	st := grant.Status{Hash: granted.Hash, State: grant.StateReady, Copies: []grant.Copy{
		{ID: "1", Target: "tmp", User: "bob"}, {ID: "2", Target: "tmp", User: "ada", Mounted: true},
	}}
	p.report(st)
	p.set(names.Discards, new(`[{"id":"completed"},{"id":"1","user":"bob"}]`))
	mounted, _ := st.MountedCopy("tmp")
	req, err := p.client.Discard(t.Context(), p.PodRef, mounted)
	must(t, err)
	if got := p.now().Annotations; got[names.Discards] != `[{"id":"1","user":"bob"},{"id":"2","user":"ada"}]` || got[names.Mounts] != granted.Annotation {
		t.Errorf("the annotations are %v", got)
	}
	result := p.waits(req)
	st.Copies[1].ID = "3"
	p.report(st)
	if got, err := result(); err != nil || !slices.Equal(got.Copies, st.Copies) {
		t.Errorf("Wait returns %+v, %v", got, err)
	}
}

func discardNeedsNoGrant(t *testing.T, p *pod) {
	st := grant.Status{State: grant.StateReady, Copies: []grant.Copy{{ID: "1", Target: "tmp"}}}
	p.report(st)
	req, err := p.client.Discard(t.Context(), p.PodRef, st.Copies...)
	must(t, err)
	result := p.waits(req)
	p.report(grant.Status{State: grant.StateReady})
	if got, err := result(); err != nil || got.Copies != nil {
		t.Errorf("Wait returns %+v, %v", got, err)
	}
}
