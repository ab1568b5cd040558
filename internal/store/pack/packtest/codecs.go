package packtest

import (
	"context"
	"fmt"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// StartCodecs makes package pack create its shared encoder and decoder. Call it in the TestMain of a package that uses
// testing/synctest: their channels would otherwise belong to the bubble of whichever test needs them first.
func StartCodecs() {
	if err := roundTrip(context.Background()); err != nil {
		panic(fmt.Errorf("starting the codecs: %w", err))
	}
}

func roundTrip(ctx context.Context) error {
	dir := pack.Dir{Storage: &storagetest.Memory{}, Path: "packs"}
	writer := pack.NewWriter(dir, pack.WriterOptions{NewName: func() string { return "1.pack" }, MaxBytes: pack.NoLimit})
	digest, err := writer.Put(ctx, make([]byte, 1000))
	if err != nil {
		return err
	}
	packs, err := writer.Finish(ctx)
	if err != nil {
		return err
	}
	reader, err := pack.Open(ctx, dir, packs)
	if err != nil {
		return err
	}
	defer reader.Close()
	_, err = reader.Get(ctx, digest, nil)
	return err
}
