package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

const (
	writtenKey = "written"
	modelKey   = "model.safetensors"

	benchReaders   = 16
	benchWorkers   = 8 // of a data loader
	benchImageSize = 100 << 10
	benchLayerSize = 8 << 20
	benchLeafFiles = 5
)

// workloads holds the sizes of the benchmark's workloads.
type workloads struct {
	rounds              int
	written, writeCache int64 // bytes
	read                int64 // bytes, for one reader or all together
	images, layers      int
	branches, leaves    int // the directories of the tree, and of each of those
}

func newWorkloads(quick bool) workloads {
	if quick {
		return workloads{rounds: 1, written: 128 << 20, writeCache: 64 << 20, read: 64 << 20, images: 100, layers: 2, branches: 2, leaves: 10}
	}
	return workloads{rounds: 3, written: 4 << 30, writeCache: 512 << 20, read: 1 << 30, images: 1000, layers: 16, branches: 6, leaves: 50}
}

// all returns the workloads. One round suffices for those that are long, or judged by their requests.
func (w workloads) all() []workload {
	const defaultCache = 1 << 30
	epoch := func(name string, dropPages bool) workloadStep {
		return workloadStep{name, int64(w.images) * benchImageSize, w.sdkEpoch, func(dir string) error { return w.epoch(dir, dropPages) }}
	}
	load := func(name string, ts tensors) workload {
		return workload{
			name: name, cacheSize: defaultCache, readOnly: true, rereads: true,
			steps: []workloadStep{{"", w.modelSize(), ts.sdkLoad, ts.load}},
		}
	}
	return []workload{
		{name: "write", cacheSize: w.writeCache, steps: []workloadStep{{"", w.written, w.sdkWrite, w.write}}},
		{name: "read1", cacheSize: defaultCache, steps: []workloadStep{w.sequential(1)}},
		{name: "read16", cacheSize: defaultCache, steps: []workloadStep{w.sequential(benchReaders)}},
		{
			name: "epoch", cacheSize: defaultCache, readOnly: true, rereads: true,
			steps: []workloadStep{epoch("first", false), epoch("second", false), epoch("evicted", true)},
		},
		load("safetensors", llamaTensors(w.layers, benchLayerSize)),
		load("shuffled", llamaTensors(w.layers, benchLayerSize).shuffled()),
		{name: "find", cacheSize: defaultCache, readOnly: true, steps: []workloadStep{{"", 0, w.sdkFind, w.find}}},
	}
}

func shardKey(readers, i int) string { return fmt.Sprintf("shards-%d/%d", readers, i) }
func imageKey(i int) string          { return fmt.Sprintf("images/%04d.jpg", i) }

func (w workloads) modelSize() int64 { return int64(w.layers) * benchLayerSize }
func (w workloads) treeFiles() int   { return w.branches * w.leaves * benchLeafFiles }

// populate creates sparse objects. Their ETags are not MD5 sums, so rclone does not verify them.
func (w workloads) populate(s *server) {
	put := func(key string, size int64) {
		s.putTagged(key, fmt.Sprintf("%032x-1", rand.Uint64()), func(f *os.File) error { return f.Truncate(size) })
	}
	put(modelKey, w.modelSize())
	put(shardKey(1, 0), w.read)
	for i := range benchReaders {
		put(shardKey(benchReaders, i), w.read/benchReaders)
	}
	for i := range w.images {
		put(imageKey(i), benchImageSize)
	}
	for i := range w.treeFiles() {
		leaf := i / benchLeafFiles
		put(fmt.Sprintf("tree/%d/%d/%d", leaf/w.leaves, leaf%w.leaves, i), 1<<10)
	}
}

func wantCount[N int | int64](got, want N) error {
	if got != want {
		return fmt.Errorf("got %d, want %d", got, want)
	}
	return nil
}

// inParallel calls do for each number below n, in random order.
func inParallel(n, workers int, do func(i int) error) error {
	var all errgroup.Group
	all.SetLimit(workers)
	for _, i := range rand.Perm(n) {
		all.Go(func() error { return do(i) })
	}
	return all.Wait()
}

// transfers has the SDK's defaults: five parts of 8 MiB at a time. It downloads by range, because
// the objects have only one part, and like the daemon it adds no optional checksum.
func transfers(client *s3.Client) *transfermanager.Client {
	return transfermanager.New(client, func(o *transfermanager.Options) {
		o.GetObjectType, o.RequestChecksumCalculation = types.GetObjectRanges, aws.RequestChecksumCalculationWhenRequired
	})
}

func (w workloads) sdkWrite(ctx context.Context, client *s3.Client) error {
	block := pattern(1 << 20)
	blocks := make([]io.Reader, w.written>>20)
	for i := range blocks {
		blocks[i] = bytes.NewReader(block)
	}
	_, err := transfers(client).UploadObject(ctx, &transfermanager.UploadObjectInput{
		Bucket: aws.String(bucketName), Key: aws.String(writtenKey), Body: io.MultiReader(blocks...),
	})
	return err
}

func (w workloads) write(dir string) error {
	f, err := os.OpenFile(filepath.Join(dir, writtenKey), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return err
	}
	block := pattern(1 << 20)
	for range w.written >> 20 {
		if _, err := f.Write(block); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	return f.Close()
}

type nowhere struct{}

func (nowhere) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }

// sequential reads one file per reader.
func (w workloads) sequential(readers int) workloadStep {
	size := w.read / int64(readers)
	sdk := func(ctx context.Context, client *s3.Client) error {
		return inParallel(readers, readers, func(i int) error {
			out, err := transfers(client).DownloadObject(ctx, &transfermanager.DownloadObjectInput{
				Bucket: aws.String(bucketName), Key: aws.String(shardKey(readers, i)), WriterAt: nowhere{},
			})
			if err != nil {
				return err
			}
			return wantCount(*out.ContentLength, size)
		})
	}
	return workloadStep{"", w.read, sdk, func(dir string) error {
		return inParallel(readers, readers, func(i int) error { return readToEnd(filepath.Join(dir, shardKey(readers, i)), size, false) })
	}}
}

func readToEnd(name string, size int64, dropPages bool) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if dropPages {
		if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
			return err
		}
	}
	// The wrappers hide WriteTo and ReadFrom, which would ignore the buffer.
	n, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, struct{ io.Reader }{f}, make([]byte, min(size, 1<<20)))
	return errors.Join(err, wantCount(n, size))
}

func sdkRead(ctx context.Context, client *s3.Client, key string, off, size int64) error {
	out, err := client.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(bucketName), Key: &key, Range: aws.String(fmt.Sprintf("bytes=%d-%d", off, off+size-1))})
	if err != nil {
		return err
	}
	defer out.Body.Close()
	n, err := io.Copy(io.Discard, out.Body)
	return errors.Join(err, wantCount(n, size))
}

func (w workloads) sdkEpoch(ctx context.Context, client *s3.Client) error {
	return inParallel(w.images, benchWorkers, func(i int) error { return sdkRead(ctx, client, imageKey(i), 0, benchImageSize) })
}

func (w workloads) epoch(dir string, dropPages bool) error {
	return inParallel(w.images, benchWorkers, func(i int) error { return readToEnd(filepath.Join(dir, imageKey(i)), benchImageSize, dropPages) })
}

// tensors are the offsets and sizes that are read of modelKey, in that order.
type tensors [][2]int64

// llamaTensors returns a model's header and tensors in the order in which PyTorch's load_state_dict copies them from
// the mapping of safetensors. That is the order of the modules, while the file is sorted by name.
func llamaTensors(layers int, layerSize int64) tensors {
	names, sizes := []string{""}, map[string]int64{"": 20_008}
	for layer := range layers {
		for i, module := range strings.Fields("self_attn.q self_attn.k self_attn.v self_attn.o mlp.gate mlp.up mlp.down input_norm post_norm") {
			name := fmt.Sprintf("layers.%d.%s", layer, module)
			names, sizes[name] = append(names, name), layerSize/2048*[]int64{128, 128, 128, 128, 512, 510, 512, 1, 1}[i]
		}
	}
	all, off := make(tensors, len(names)), int64(0)
	for _, name := range slices.Sorted(slices.Values(names)) {
		size := min(sizes[name], int64(layers)*layerSize-off)
		all[slices.Index(names, name)], off = [2]int64{off, size}, off+size
	}
	return all
}

// shuffled returns the same order each time. The header stays first.
func (ts tensors) shuffled() tensors {
	ts = slices.Clone(ts)
	rest := ts[1:]
	rand.New(rand.NewPCG(1, 1)).Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	return ts
}

func (ts tensors) sdkLoad(ctx context.Context, client *s3.Client) error {
	for _, tensor := range ts {
		if err := sdkRead(ctx, client, modelKey, tensor[0], tensor[1]); err != nil {
			return err
		}
	}
	return nil
}

// load copies each tensor out of a mapping, as safetensors does. It copies with a system call:
// a page fault in Go code would block the garbage collector, and with it the store in this process.
func (ts tensors) load(dir string) error {
	f, err := os.Open(filepath.Join(dir, modelKey))
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	mapped, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Munmap(mapped) }()
	memory, err := unix.MemfdCreate("tensor", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(memory)
	for _, tensor := range ts {
		n, err := unix.Pwrite(memory, mapped[tensor[0]:][:tensor[1]], 0)
		if err := errors.Join(err, wantCount(int64(n), tensor[1])); err != nil {
			return err
		}
	}
	return nil
}

func (w workloads) sdkFind(ctx context.Context, client *s3.Client) error {
	pages, n := s3.NewListObjectsV2Paginator(client, &s3.ListObjectsV2Input{Bucket: aws.String(bucketName), Prefix: aws.String("tree/")}), 0
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return err
		}
		n += len(page.Contents)
	}
	return wantCount(n, w.treeFiles())
}

func (w workloads) find(dir string) error {
	out, err := exec.Command("find", filepath.Join(dir, "tree"), "-type", "f").Output()
	return errors.Join(err, wantCount(bytes.Count(out, []byte("\n")), w.treeFiles()))
}
