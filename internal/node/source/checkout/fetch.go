package checkout

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// fullDepth is the depth at which git fetches all history (technical/shallow in its documentation). Passing it makes
// git accept a server that is itself shallow, and refuse a dumb one, whose packs hold every branch.
const fullDepth = math.MaxInt32

// fetchHistory fetches the commit and its ancestors up to the job's depth, and for a writable checkout the
// tags that point to those. The repository gets no other commits: other Pods may not be allowed to read them,
// and another node would not get the same ones.
func (j *job) fetchHistory(ctx context.Context) error {
	fetchedAll, err := j.fetch(ctx, j.depth)
	if err != nil {
		return err
	}
	git, url := j.gitRemote, j.url
	if fetchedAll {
		// The repository has too many commits now. Move it aside, and fetch from it as if it were the server.
		git = j.gitFile
		url = j.dir("work/all")
		defer func() {
			_ = j.asGitUser(func() error { return beneath.RemoveAll(j.dir("work"), "all") }) // otherwise it is removed with the job
		}()
		if err := j.asGitUser(func() error { return j.replaceRepository(url) }); err != nil {
			return storageError("prepare the checkout", err)
		}
		if err := git(ctx, j.commitArguments(j.depth, nil, url)...); err != nil {
			return err
		}
	}
	if !j.writable {
		return nil
	}
	if err := j.asGitUser(j.keepPacks); err != nil {
		return storageError("prepare the checkout", err)
	}
	// A refspec with a destination makes git fetch the tags whose targets it has, even if it matches nothing. In
	// the first fetch that could take a second connection, and git can read the credential only once.
	if err := git(ctx, fetchArguments(nil, url, "refs/fetched/none/*:refs/fetched/none/*")...); err != nil {
		return err
	}
	return j.git(ctx, "-C", "tree", "pack-refs") // only tags; sanitizeGitDir removes the other refs
}

// replaceRepository moves the job's repository to the path aside, and creates an empty one in its place.
func (j *job) replaceRepository(aside string) error {
	if err := os.Rename(j.dir("work/tree"), aside); err != nil {
		return err
	}
	return j.initRepository()
}

// keepPacks marks the packs of the history, so that `git gc` in a copy does not write it again.
func (j *job) keepPacks() error {
	packs, err := filepath.Glob(j.dir("work/tree/.git/objects/pack/*.pack"))
	if err != nil {
		return err
	}
	for _, pack := range packs {
		if err := os.WriteFile(strings.TrimSuffix(pack, "pack")+"keep", nil, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// setTagsAside moves the tags, and the pack with their objects, to .git/tags, where git does not look. They depend
// on when the node fetched them, so no copy may rely on finding them in its base. InitCopy moves them back.
func setTagsAside(git string) error {
	names, err := filepath.Glob(git + "/objects/pack/*")
	if err != nil {
		return err
	}
	if err := os.Mkdir(git+"/tags", 0o755); err != nil {
		return err
	}
	for _, name := range append(names, git+"/packed-refs") {
		keepFile := strings.TrimSuffix(name, filepath.Ext(name)) + ".keep"
		if _, err := os.Lstat(keepFile); err == nil {
			continue // keepPacks has marked it as part of the history
		}
		if err := os.Rename(name, git+"/tags/"+filepath.Base(name)); err != nil {
			return err
		}
	}
	return nil
}

// fetch fetches the commit by its ID. Some servers allow that only for the tips of refs. For those, it fetches
// all branches and tags, and reports that. options are additional arguments for git fetch, such as a filter.
func (j *job) fetch(ctx context.Context, depth int, options ...string) (fetchedAll bool, err error) {
	err = j.firstRequest(ctx, func(url string) []string { return j.commitArguments(depth, options, url) })
	refused, ok := errors.AsType[*Error](err)
	if !ok || refused.Class != NotFound || !j.servesTipsOnly(refused) {
		return false, err
	}
	depths := []int{50, 1000, fullDepth}
	if depth > 1 { // a shallow fetch that has the commit may lack its ancestors
		depths = []int{fullDepth}
	}
	for _, depth := range depths {
		flags := append([]string{fmt.Sprint("--depth=", depth), "--no-tags"}, options...)
		if err := j.gitRemote(ctx, fetchArguments(flags, j.url, "+refs/heads/*:refs/fetched/heads/*", "+refs/tags/*:refs/tags/*")...); err != nil {
			return true, err
		}
		if err := j.checkCommit(ctx); err == nil {
			return true, nil
		}
		if err := context.Cause(ctx); err != nil {
			return true, err
		}
		// A repository that is not shallow already has the whole history.
		if _, err := os.Lstat(j.dir("work/tree/.git/shallow")); errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return true, newError(NotFound, "no branch or tag on the server contains this commit")
}

// servesTipsOnly reports whether the error may mean that the server refuses to serve a commit by
// ID, as opposed to not having it.
//
// With protocol v0 the git client reports "unadvertised object", unless the server allows requests
// for hidden tips. In that case a server reached over ssh responds "not our ref", as it does for a
// missing commit (over https it also accepts reachable commits). JGit servers such as Gerrit
// respond with refusedWant in every protocol version.
func (j *job) servesTipsOnly(refused *Error) bool {
	mayBeHidden := j.remote.transport == overSSH && strings.Contains(refused.Detail, "not our ref")
	return mayBeHidden || strings.Contains(refused.Detail, "unadvertised object") || strings.Contains(refused.Detail, refusedWant)
}

// checkCommit returns an error unless the job's repository has the commit.
func (j *job) checkCommit(ctx context.Context) error {
	return j.git(ctx, "-C", "tree", "cat-file", "-e", j.revision+"^{commit}")
}

// commitArguments fetches the commit into a ref, so that a later fetch does not ask for its objects again.
func (j *job) commitArguments(depth int, options []string, url string) []string {
	return fetchArguments(append([]string{fmt.Sprint("--depth=", depth), "--no-tags"}, options...), url, j.revision+":refs/fetched/commit")
}

func fetchArguments(options []string, url string, refspecs ...string) []string {
	arguments := append([]string{"-C", "tree", "fetch"}, options...)
	// Progress messages keep the connection active while a slow server prepares the pack.
	arguments = append(arguments, "--no-recurse-submodules", "--no-write-fetch-head", "--no-auto-maintenance", "--progress", "--", url)
	return append(arguments, refspecs...)
}
