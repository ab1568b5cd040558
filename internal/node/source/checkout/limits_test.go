package checkout_test

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/internal/node/source/checkout/checkouttest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/race"
)

func noise(n int) string {
	b := make([]byte, n/2)
	_, _ = rand.Read(b)
	return hex.EncodeToString(b)
}

func TestARepositoryThatIsTooLargeIsRefusedAndTheLimitIsNamed(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	incompressible := repo.CommitFiles("noise", map[string]string{"noise": noise(4 << 20)})
	inflating := repo.CommitFiles("zeros", map[string]string{"zeros": strings.Repeat("\x00", 8<<20)})
	many := map[string]string{}
	for i := range 300 {
		many[fmt.Sprintf("d/%d", i)] = "x"
	}
	files := repo.CommitFiles("many", many)
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server}, func(c *checkout.Config) { c.Limits.Bytes, c.Limits.Inodes = 1<<20, 200 })
	for name, c := range map[string]struct{ sha, limit string }{
		"noise":      {incompressible, "1Mi (kinds.git.checkoutSize)"},
		"zeros":      {inflating, "1Mi (kinds.git.checkoutSize)"},
		"many files": {files, "200 (kinds.git.checkoutFiles)"},
	} {
		t.Run(name, func(t *testing.T) {
			w := w.in(t)
			err := w.failure(checkout.Request{URL: server.URL(repo.Name), Revision: c.sha}, checkout.TooLarge)
			if !strings.Contains(err.Error(), c.limit) {
				t.Errorf("%v, expected %q", err, c.limit)
			}
		})
	}
}

// Ten levels of ten folders each, all the same: twenty objects, ten thousand million
// files.
func TestATreeThatExpandsToBillionsOfFilesIsRejectedBeforeCheckout(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	mode, id := "100644", repo.Blob("boom")
	for range 10 {
		var entries []gitserver.Entry
		for i := range 10 {
			entries = append(entries, gitserver.Entry{Mode: mode, Name: fmt.Sprint(i), ID: id})
		}
		mode, id = "40000", repo.RawTree(entries...)
	}
	sha := repo.Commit("main", id)
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server})
	err := w.failure(checkout.Request{URL: server.URL(repo.Name), Revision: sha}, checkout.TooLarge)
	if !strings.Contains(err.Error(), "kinds.git.checkoutFiles") { // a checkout would run out of memory for its index
		t.Errorf("it fails with %v", err)
	}
}

// Only what git has to have in memory is bounded by the memory that it may take.
func TestAFileLargerThanTheMemoryOfGitIsFetched(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	repo.Git("config", "core.compression", "0") // to compress it takes the server ten seconds
	sha := repo.CommitFiles("main", map[string]string{"big": strings.Repeat(noise(1<<20), 132)})
	server := w.https(&gitserver.HTTPS{})
	// This binary sets the limit on itself before it executes git.
	w.open([]*gitserver.HTTPS{server}, func(c *checkout.Config) { c.Limits.Memory = 128 << 20 * race.MemoryFactor })
	c := w.mustGet(checkout.Request{URL: server.URL(repo.Name), Revision: sha})
	if info, err := os.Stat(filepath.Join(c.Path, "big")); err != nil || info.Size() != 132<<20 {
		t.Errorf("%v, %v", info, err)
	}
}

// Few files, each beneath a thousand folders that no other file is in.
func TestATreeThatExpandsToMillionsOfDirectoriesIsRejectedBeforeCheckout(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	e := gitserver.Entry{Mode: "100644", Name: "f", ID: repo.Blob("x")}
	for range 1000 {
		e = gitserver.Entry{Mode: "40000", Name: "d", ID: repo.RawTree(e)}
	}
	var top []gitserver.Entry
	for i := range 3000 {
		top = append(top, gitserver.Entry{Mode: "40000", Name: fmt.Sprintf("%04d", i), ID: e.ID})
	}
	sha := repo.Commit("main", repo.RawTree(top...))
	server := w.https(&gitserver.HTTPS{})
	// Written, they would be too many after minutes.
	w.open([]*gitserver.HTTPS{server}, func(c *checkout.Config) { c.Limits.Timeout = time.Minute })
	w.fails(checkout.Request{URL: server.URL(repo.Name), Revision: sha}, checkout.TooLarge)
}

// Package cache tests the order of eviction.
func TestOnlyIdleCheckoutsOverTheBudgetAreEvictedAndNoneBeforeRecover(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	sha := repo.CommitFiles("main", map[string]string{"f": noise(256 << 10)})
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server})
	c := w.mustGet(checkout.Request{URL: server.URL(repo.Name), Revision: sha, Consumer: "pod/target"})
	w.store.Release("pod/target")
	if w.store.CollectGarbage(t.Context()) != 0 {
		t.Error("a checkout within the budget was collected")
	}
	w.store.Close()

	config := w.config()
	config.Limits.IdleBytes = 0
	s, err := checkout.Open(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if s.CollectGarbage(t.Context()) != 0 {
		t.Error("a checkout was collected before Recover")
	}
	if missing := s.Recover(map[string]string{"pod/target": c.Key, "other": "evicted"}); fmt.Sprint(missing) != "[other]" {
		t.Errorf("missing: %v", missing)
	}
	if s.CollectGarbage(t.Context()) != 0 {
		t.Error("a checkout in use was collected")
	}
	s.Release("pod/target")
	if freed := s.CollectGarbage(t.Context()); freed < 256<<10 {
		t.Errorf("freed %d bytes with a budget of zero", freed)
	}
	if _, err := os.Stat(c.Path); err == nil {
		t.Error("the evicted checkout still exists")
	}
}

func TestACheckoutFromAnEarlierBootIsClonedAgain(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	sha := repo.CommitFiles("main", map[string]string{"f": "x"})
	server := w.https(&gitserver.HTTPS{})
	w.open([]*gitserver.HTTPS{server})
	ask := checkout.Request{URL: server.URL(repo.Name), Revision: sha}
	w.mustGet(ask)
	w.store.Close()
	w.open([]*gitserver.HTTPS{server}, func(c *checkout.Config) { c.BootID = "the next boot" })
	if names := list(t, filepath.Join(w.root, "ready")); len(names) != 0 {
		t.Errorf("kept: %v", names)
	}
	w.mustGet(ask)
	w.store.Close()
	w.open([]*gitserver.HTTPS{server}, func(c *checkout.Config) { c.BootID = "the next boot" })
	if names := list(t, filepath.Join(w.root, "ready")); len(names) != 1 {
		t.Errorf("not kept in the same boot: %v", names)
	}
}

// After a reboot every checkout is outdated, and the agent serves no Pod until the store is open,
// so their files are deleted afterwards.
func TestCheckoutsFromAnEarlierBootAreDeletedInTheBackground(t *testing.T) {
	w := newWorld(t)
	w.open(nil)
	w.store.Close()
	at := filepath.Join(w.root, "ready", strings.Repeat("a", 32))
	for _, dir := range []string{filepath.Join(at, "tree"), filepath.Join(w.root, "jobs", "job-of-a-killed-agent")} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(at, "entry.json"), []byte(`{"boot":"before"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	// Nothing is removed as long as its line is not in the log.
	held := make(chan struct{})
	opened := make(chan struct{})
	go func() {
		defer close(opened)
		w.open(nil, func(c *checkout.Config) { c.Log = slog.New(holdsRemoval{c.Log.Handler(), held}) })
	}()
	select {
	case <-opened:
	case <-time.After(20 * time.Second):
		t.Error("Open waits for the removal")
	}
	if names := list(t, filepath.Join(w.root, "ready")); len(names) != 0 {
		t.Errorf("still to be found: %v", names)
	}
	close(held)
	<-opened
	await.Until(t, "it has gone", func() bool { return len(list(t, filepath.Join(w.root, "jobs"))) == 0 })
}

// holdsRemoval blocks the goroutine that logs a removal, until it is released.
type holdsRemoval struct {
	slog.Handler

	until chan struct{}
}

func (h holdsRemoval) Handle(ctx context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "removing an unfinished") {
		<-h.until
	}
	return h.Handler.Handle(ctx, r)
}

const fullVariable = "NODE_MOUNTS_TEST_FULL"

// fillDisk runs in a child with its own mount namespace; the git server runs in this process.
func TestAFullDiskIsReportedAndLeavesNoFiles(t *testing.T) {
	w := newWorld(t)
	repo := w.repository()
	small := repo.CommitFiles("small", map[string]string{"f": noise(700 << 10)})
	large := repo.CommitFiles("large", map[string]string{"f": noise(3 << 20)})
	server := w.https(&gitserver.HTTPS{})
	ca := filepath.Join(shortDir(t), "ca")
	if err := os.WriteFile(ca, server.CA(), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe")
	cmd.Env = append(os.Environ(), fullVariable+"="+shortDir(t), "FULL_CA="+ca, "FULL_URL="+server.URL(repo.Name),
		"FULL_SMALL="+small, "FULL_LARGE="+large, "FULL_ADDRESS="+server.Address().String())
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
}

// fillDisk runs on a tmpfs of 4 MiB.
func fillDisk(dir string) int {
	bad := func(format string, args ...any) int {
		fmt.Printf(format+"\n", args...)
		return 1
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=4m,mode=755"); err != nil {
		return bad("mount: %v", err)
	}
	ca, err := os.ReadFile(os.Getenv("FULL_CA"))
	if err != nil {
		return bad("%v", err)
	}
	c := checkout.Config{Root: dir + "/s", BootID: "b", User: gitUser, Group: gitUser, Owner: grant.Owner{UID: ada, GID: users}, CA: ca, Limits: checkouttest.Limits()}
	loopback(mustAddress(os.Getenv("FULL_ADDRESS")))(&c)
	s, err := checkout.Open(context.Background(), c)
	if err != nil {
		return bad("open: %v", err)
	}
	defer s.Close()
	s.Recover(nil)
	get := func(which, consumer string) (*checkout.Checkout, error) {
		return s.Get(context.Background(), checkout.Request{URL: os.Getenv("FULL_URL"), Revision: os.Getenv("FULL_" + which), Consumer: consumer})
	}
	first, err := get("SMALL", "first")
	if err != nil {
		return bad("small: %v", err)
	}
	// In use: it stays, and the large one does not fit beside it, nor alone.
	if _, err := get("LARGE", "large"); checkout.ClassOf(err) != checkout.DiskFull {
		return bad("a full disk is called %s: %v", checkout.ClassOf(err), err)
	}
	if _, err := os.Stat(first.Path + "/f"); err != nil {
		return bad("a checkout in use went: %v", err)
	}
	if left, err := os.ReadDir(c.Root + "/jobs"); err != nil || len(left) != 0 {
		return bad("left: %v %v", left, err)
	}
	// Something else fills the disk, and unused checkouts are evicted.
	s.Release("first")
	if err := os.WriteFile(dir+"/filler", make([]byte, 1800<<10), 0o600); err != nil {
		return bad("%v", err)
	}
	if _, err := get("LARGE", "large"); checkout.ClassOf(err) != checkout.DiskFull {
		return bad("the second time it is called %s: %v", checkout.ClassOf(err), err)
	}
	if _, err := os.Stat(first.Path); err == nil {
		return bad("an unused checkout did not make way")
	}
	if _, err := get("SMALL", "second"); err != nil {
		return bad("small, again: %v", err)
	}
	return 0
}

func TestOnePodCannotFillTheDiskWithRepositories(t *testing.T) {
	w := newWorld(t)
	repo, server := w.repository(), w.https(&gitserver.HTTPS{})
	empty := map[string]string{}
	for i := range 200 {
		empty[fmt.Sprint(i)] = ""
	}
	commit := repo.CommitFiles("empty", empty)
	bad := newStalled(t)
	w.open([]*gitserver.HTTPS{server}, loopback(bad.address), func(c *checkout.Config) { c.Limits.Bytes, c.Limits.Jobs = 1<<20, 1 })
	request := func(pod string, i int) checkout.Request { // each owner has its own checkout
		return checkout.Request{URL: server.URL(repo.Name), Revision: commit, Owner: &grant.Owner{UID: 5000 + i}, Pod: pod, Consumer: fmt.Sprint(pod, "/", i)}
	}
	for i := range 4 {
		w.mustGet(request("pod", i))
	}
	// Another Pod joins the fifth while that waits for the slot.
	ctx, freeSlot := context.WithCancel(t.Context())
	defer freeSlot()
	enqueue := func(ctx context.Context, r checkout.Request, waiters int) <-chan error {
		result := make(chan error, 1)
		go func() {
			_, err := w.store.Get(ctx, r)
			result <- err
		}()
		await.Until(t, r.Pod+" waits", func() bool {
			return slices.ContainsFunc(w.store.Jobs(), func(p checkout.Job) bool { return p.Revision == r.Revision && p.Waiters == waiters })
		})
		return result
	}
	enqueue(ctx, checkout.Request{URL: fmt.Sprintf("https://%s/r", bad.address), Revision: strings.Repeat("ab", 20), Pod: "slow", Consumer: "slow/0"}, 1)
	fifth, joined := enqueue(t.Context(), request("pod", 4), 1), enqueue(t.Context(), request("other", 4), 2)
	freeSlot()
	if err := <-fifth; checkout.ClassOf(err) != checkout.TooLarge || !strings.Contains(err.Error(), "more than 4Mi") {
		t.Errorf("the fifth: %v", err)
	}
	if err := <-joined; err != nil {
		t.Errorf("the other Pod: %v", err)
	}
}
