package buckets

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/sts"
	"github.com/datalayer/node-mounts/internal/controller/sts/ststest"
	"github.com/datalayer/node-mounts/test/s3test"
)

// The session that a MountBinding with a role gets is enough for everything that programs do in its directory,
// and for nothing beside it.
func TestARoleSessionCanAccessOnlyItsPrefix(t *testing.T) {
	w := newWorld(t)
	must(t, os.Mkdir(filepath.Join(w.s3.Dir, "other-data"), 0o755))
	for _, folder := range []string{"taxi", "taxi2", "a*$", "abc$"} {
		w.s3.Put(bucketName, folder+"/a.txt", []byte(folder))
	}
	server := ststest.Start(t, func(policy string) ststest.Credentials {
		return ststest.Credentials(w.s3.Limited(hour, policy))
	})
	issuer, err := sts.New(t.Context(), map[string]sts.Role{"taxi": {ARN: "arn:aws:iam::111122223333:role/taxi", Region: w.s3.Region, STSEndpointURL: server.URL}})
	must(t, err)
	session := func(source string, mode grant.Mode) s3test.Credentials {
		data, _, err := issuer.Session(t.Context(), client.PodRef{Namespace: "agents", Name: "sandbox"}, "taxi", bucketGrant(source, mode))
		must(t, err)
		return s3test.Credentials{AccessKeyID: string(data["access-key-id"]), SecretAccessKey: string(data["secret-access-key"]), SessionToken: string(data["session-token"])}
	}

	writes := session(bucketName+"/taxi", grant.ReadWrite)
	_, c := w.granted("writer", bucketName+"/taxi", grant.ReadWrite, writes)
	large := bytes.Repeat([]byte("0123456789abcdef"), 1<<20) // it is stored in parts
	must(t, c.Mkdir(in+"data/folder", 0o755))
	must(t, c.WriteFile(in+"data/folder/large", large, 0o644))
	inside := fmt.Sprintf("/proc/%d/root%sdata/", c.PID(), in)
	must(t, os.Rename(inside+"folder/large", inside+"large"))
	must(t, c.Remove(in+"data/a.txt"))
	must(t, c.Remove(in+"data/folder"))
	if got, err := c.ReadFile(in + "data/large"); err != nil || !bytes.Equal(got, large) {
		t.Errorf("it reads %d bytes, %v", len(got), err)
	}
	if names, err := c.ReadDir(in + "data"); err != nil || !slices.Equal(names, []string{"large"}) {
		t.Errorf("it lists %q, %v", names, err)
	}
	if refused := w.s3.Stats()["refused"]; refused != 0 {
		t.Errorf("%d requests were refused", refused)
	}

	_, c = w.granted("reader", bucketName+"/taxi", grant.ReadWrite, session(bucketName+"/taxi", grant.ReadOnly))
	if c.WriteFile(in+"data/new", nil, 0o644) == nil {
		t.Error("a session to read with can write")
	}
	for name, source := range map[string]string{"sibling": bucketName + "/taxi2", "whole": bucketName, "another": "other-data"} {
		p, _ := w.pod(name)
		w.secrets.Put(p, "session", writes.Data())
		p.Grant(bucketGrant(source, grant.ReadOnly))
		p.AwaitStatus(failedWith("SECRET_REFUSED"))
	}
	stars := session(bucketName+"/a*$", grant.ReadOnly)
	_, c = w.granted("stars", bucketName+"/a*$", grant.ReadOnly, stars)
	if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a*$" {
		t.Errorf("it reads %q, %v", got, err)
	}
	p, _ := w.pod("letters")
	w.secrets.Put(p, "session", stars.Data())
	p.Grant(bucketGrant(bucketName+"/abc$", grant.ReadOnly))
	p.AwaitStatus(failedWith("SECRET_REFUSED"))
}
