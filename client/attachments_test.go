package client_test

import (
	"testing"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
)

// This test of package datalayer is part of the suite, so that it also runs on a real API server.
func aPodListsItsAttachments(t *testing.T, p *pod) {
	p.UID = p.now().UID
	l := datalayer.Launch{Pod: p.PodRef, EnabledKinds: []grant.Kind{grant.KindBridge}, Credentials: true}
	l.Attachments = []datalayer.Attachment{
		{UID: "a1", Kind: "files", Delivery: "local-bridge", Bridge: "b7", Target: "thesis", Mode: grant.ReadOnly},
		{UID: "a2", Kind: "datasource", Delivery: "client", Source: "postgres://ada:" + canary + "@db", Target: "sales"},
		{UID: "a3", Kind: "files", Delivery: "local-bridge", Target: "photos"},
	}
	got, err := datalayer.ResolveLaunch(nil, l)
	must(t, err)
	must(t, datalayer.SetAttachments(t.Context(), p.api.CoreV1(), p.PodRef, got.Attachments...))
	const want = `[{"uid":"a1","kind":"files","delivery":"local-bridge","target":"thesis","mode":"ro","bridge_uid":"b7"},` +
		`{"uid":"a2","kind":"datasource","delivery":"client"},` +
		`{"uid":"a3","kind":"files","delivery":"local-bridge","target":"photos","code":"BRIDGE_NOT_PREPARED"}]`
	if is := p.now().Annotations["contents.datalayer.io/attachments"]; is != want {
		t.Errorf("the annotation is %s, want %s", is, want)
	}
	must(t, datalayer.SetAttachments(t.Context(), p.api.CoreV1(), p.PodRef))
	if is, found := p.now().Annotations["contents.datalayer.io/attachments"]; found {
		t.Errorf("the annotation is still %s", is)
	}
	another := p.PodRef
	another.UID = "another"
	wants(t, datalayer.SetAttachments(t.Context(), p.api.CoreV1(), another, got.Attachments...), client.ErrPodNotFound)
	p.delete()
	wants(t, datalayer.SetAttachments(t.Context(), p.api.CoreV1(), p.PodRef, got.Attachments...), client.ErrPodNotFound)
}
