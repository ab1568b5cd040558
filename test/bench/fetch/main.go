// Command fetch runs git checkouts for the benchmark. It imports the same packages as the
// agent, because a checkout re-executes its own binary and a larger one starts more slowly.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/confined"
	_ "github.com/datalayer/node-mounts/internal/node/agentcmd" // for its weight
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/internal/node/source/checkout/checkouttest"
)

const (
	gitUser = 65534
	use     = "bench/target"
)

// owner is whose the checkouts are.
func owner() grant.Owner { return grant.Owner{UID: 1000, GID: 100} }

func main() {
	if code, ours := confined.Main(os.Args); ours {
		os.Exit(code)
	}
	if err := run(os.Args[1:], os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// run opens a store in a directory and trusts one server. For each line with a URL and a commit,
// it prints the nanoseconds that the checkout took and its path. The next line of input, whatever
// its content, removes the checkout.
func run(args []string, in io.Reader, out io.Writer) error {
	if len(args) != 3 {
		return errors.New("usage: fetch FOLDER CERTIFICATE-FILE ADDRESS:PORT")
	}
	ca, err := os.ReadFile(args[1])
	if err != nil {
		return err
	}
	server, err := netip.ParseAddrPort(args[2])
	if err != nil {
		return err
	}
	limits := checkouttest.Limits()
	limits.IdleBytes = 0
	ctx := context.Background()
	store, err := checkout.Open(ctx, checkout.Config{
		Root: args[0], BootID: "bench", User: gitUser, Group: gitUser, Owner: owner(), CA: ca,
		Limits: limits, Network: checkout.AddressPolicy{Allow: []netip.AddrPort{server}},
	})
	if err != nil {
		return err
	}
	defer store.Close()
	store.Recover(nil)
	for {
		r := checkout.Request{Consumer: use, Pod: "bench"}
		if _, err := fmt.Fscan(in, &r.URL, &r.Revision); err != nil {
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		began := time.Now()
		made, err := store.Get(ctx, r)
		took := time.Since(began)
		if err != nil {
			return err
		}
		fmt.Fprintln(out, took.Nanoseconds(), made.Path)
		var seen string
		if _, err := fmt.Fscan(in, &seen); err != nil {
			return err
		}
		store.Release(use)
		if store.CollectGarbage(ctx) == 0 {
			return errors.New("the checkout was not removed")
		}
		fmt.Fprintln(out, "removed")
	}
}
