// Command publish is `make bench`. It runs the benchmarks that its arguments name, or all, and publishes what they
// measure. It runs in the repository's root.
package main

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/datalayer/node-mounts/test/bench/results"
)

func main() {
	if err := run(context.Background(), os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "make bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, names []string) error {
	const docs = "docs"
	if slices.Equal(names, []string{"Draw"}) {
		return results.Update(docs)
	}
	selected, err := selectBenchmarks(names)
	if err != nil {
		return err
	}
	for _, b := range selected {
		if err := b.publish(ctx, docs, busyCores); err != nil {
			return fmt.Errorf("%s is not published: %w", b.name, err)
		}
	}
	return nil
}
