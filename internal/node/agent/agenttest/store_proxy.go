package agenttest

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"sync"

	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/proxy"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// UseStoreProxy makes the agents from the next Restart on reach the store through a store proxy and a network, which has
// no faults yet. The files stay on the shared volume, where the test can read them.
func (n *Node) UseStoreProxy(seed uint64) *storagetest.Network {
	n.T.Helper()
	network := storagetest.NewNetwork(n.store(), seed, storagetest.Conditions{})
	n.serveStore(network)
	return network
}

// InterceptStore passes the agents' calls of the store through hook, from the next Restart on.
func (n *Node) InterceptStore(hook storagetest.Hook) {
	n.T.Helper()
	n.serveStore(storagetest.Intercept(n.store(), hook))
}

// MeterStore makes the next agent read the store through the returned meter.
func (n *Node) MeterStore() *storagetest.PackMeter {
	n.T.Helper()
	meter := &storagetest.PackMeter{Storage: n.store()}
	n.serveStore(meter)
	return meter
}

func (n *Node) store() storage.Storage {
	return storage.Local(filepath.Join(n.SharedVolume, storedir.Root))
}

func (n *Node) serveStore(store storage.Storage) {
	n.T.Helper()
	n.StoreSocket = filepath.Join(n.T.TempDir(), "s")
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix", Name: n.StoreSocket})
	if err != nil {
		n.T.Fatal(err)
	}
	server := &proxy.Server{Storage: store, Observe: func(proxy.Call) {}, Log: slog.New(slog.DiscardHandler)}
	ctx, stop := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { server.Serve(ctx, listener) })
	n.T.Cleanup(func() {
		n.StopAgent()
		stop()
		serving.Wait()
	})
}
