// Package buckets tests cloud-storage grants end to end: an agent with real mounts, a supervisor,
// the bucket filesystem process, and an S3 server whose sessions expire.
package buckets

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/bucket"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/supervisor/supervisortest"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/race"
	"github.com/datalayer/node-mounts/test/s3test"
	"github.com/datalayer/node-mounts/test/textlog"
)

func TestMain(m *testing.M) {
	supervisortest.Main()
	simnode.Main()
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// filesystemProgram returns the runner, with the race detector if the test has it.
func filesystemProgram(t testing.TB) string {
	t.Helper()
	if race.Enabled {
		return assets.Path(t, "s3-race", "bin/s3")
	}
	return assets.Path(t, "s3", "bin/s3")
}

const (
	// bucketName is the bucket of every test, and in is where grants appear in a
	// container.
	bucketName = "team-data"
	in         = simnode.DefaultMountPath + "/"

	userID, groupID = 1000, 100
)

// world is a node that serves buckets.
type world struct {
	*agenttest.Node
	t          testing.TB
	s3         *s3test.Server
	supervisor *supervisortest.Process
	secrets    *agenttest.Secrets
	// set changes the bucket settings of the next agent.
	set func(*bucket.Settings)
	log *textlog.Log
	end context.CancelFunc // of the running agent's credentials
	// credentialClock is that of the next agent's credential server; nil is the system's.
	credentialClock clock.WithTicker
	objects         int // how many reader.download has read
}

// newWorld starts everything. args are the S3 server's.
func newWorld(t testing.TB, args ...string) *world {
	t.Helper()
	w := &world{
		t: t, s3: s3test.Start(t, args, bucketName), supervisor: supervisortest.Start(t),
		secrets: &agenttest.Secrets{}, log: &textlog.Log{}, set: func(*bucket.Settings) {}, end: func() {},
	}
	t.Cleanup(func() { w.end() })
	w.Node = agenttest.NewNode(t)
	w.Policy.EnabledKinds[grant.KindBucket], w.Policy.Credentials = true, true
	w.restart()
	return w
}

// restart replaces the agent, as a rollout does.
func (w *world) restart() {
	w.t.Helper()
	w.StopAgent()
	w.end()
	client := w.supervisor.Client()
	reader := &secret.Reader{Source: w.secrets}
	log := slog.New(slog.NewTextHandler(io.MultiWriter(w.log, os.Stderr), &slog.HandlerOptions{Level: slog.LevelInfo}))
	settings := bucket.Settings{
		Program: filesystemProgram(w.t), Region: w.s3.Region, EndpointURL: w.s3.Endpoint, PathStyle: true, CA: []byte(w.s3.CA),
		CacheSize: 256 << 20, Memory: 512 << 20,
	}
	w.set(&settings)
	var life context.Context
	life, w.end = context.WithCancel(context.Background())
	w.Secrets, w.Supervisor = reader, client
	w.Runners = map[grant.Kind]delivery.Runner{grant.KindBucket: &bucket.Runner{
		Settings: settings, Credentials: &credentials.Endpoint{
			Server:   &credentials.Server{Secrets: reader, Clock: w.credentialClock, Log: log, Lifetime: settings.CredentialLifetime()},
			Listener: client.Listener, Log: log, Context: life,
		},
	}}
	w.Restart()
}

// pod is a running Pod.
func (w *world) pod(name string) (*agenttest.Pod, *simnode.Container) {
	w.t.Helper()
	p := w.RunningPod(name)
	return p, p.Start(simnode.ContainerOptions{}).AsUser(userID, groupID)
}

// bucketGrant is a grant with a Secret called session.
func bucketGrant(source string, mode grant.Mode) grant.Mount {
	return grant.Mount{Kind: grant.KindBucket, Source: source, Target: "data", Mode: mode, AllowExec: true, Secret: "session"}
}

// granted is a running Pod with one bucket, ready.
func (w *world) granted(name, source string, mode grant.Mode, c s3test.Credentials) (*agenttest.Pod, *simnode.Container) {
	w.t.Helper()
	p, container := w.pod(name)
	w.secrets.Put(p, "session", c.Data())
	p.Grant(bucketGrant(source, mode))
	p.AwaitStatus(isReady)
	return p, container
}

// grantedForAWhile returns a running Pod with a mounted bucket. It renews the session until the mount is ready, so the
// session is fresh however long the mount took.
func (w *world) grantedForAWhile(name, source string, mode grant.Mode) (*agenttest.Pod, *simnode.Container) {
	w.t.Helper()
	p, container := w.pod(name)
	end := w.renewing(p)
	defer end()
	p.Grant(bucketGrant(source, mode))
	p.AwaitStatus(isReady)
	return p, container
}

// renewing renews the Pod's session periodically, until end is called.
func (w *world) renewing(p *agenttest.Pod) (end func()) {
	w.t.Helper()
	put := func() { w.secrets.Put(p, "session", w.s3.Session(sessionLength).Data()) }
	put()
	stop, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(sessionLength / 4)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				put()
			case <-stop:
				return
			}
		}
	}()
	end = sync.OnceFunc(func() { close(stop); <-ended })
	w.t.Cleanup(end)
	return end
}

func isReady(st *grant.Status) bool { return st.State == grant.StateReady }

func failedWith(code string) func(st *grant.Status) bool {
	return func(st *grant.Status) bool { return st.Failed["data"] == grant.Code("NODE_MOUNT_GATEWAY_"+code) }
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
