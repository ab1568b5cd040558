// Command node-mounts-store is the store proxy. It accesses the store's bucket on behalf of the node agent or the
// workspace controller, which keeps the cloud's SDK and credentials out of their processes.
package main

import (
	"context"
	"log/slog"
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/store/proxycmd"
	"github.com/datalayer/node-mounts/internal/store/storage/bucket"
)

func main() {
	os.Exit(proxycmd.Main(cmdline.Version(), open, os.Args[1:], os.Stdout, os.Stderr))
}

func open(ctx context.Context, l proxycmd.Location, log *slog.Logger) (proxycmd.Bucket, error) {
	return bucket.Open(ctx, l.URL, bucket.Options{CredentialsDir: l.CredentialsDir, CAFile: l.CAFile, Log: log})
}
