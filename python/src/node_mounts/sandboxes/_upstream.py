"""Makes a patch without the changes that a pull has brought in. Git runs in a fork, and only the store is read."""

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from .._errors import GitError, NodeMountsError, invalid_argument, warn
from .._input import deadline_after
from .._mounts import ROOT_TARGET, Mount
from .._pods import _quote
from .._reasons import Reason
from .._types import Output, PatchSummary
from ._claims import END_TIMEOUT, Claims
from ._request import Request, is_copy
from ._runtime import Runtime, command_flags
from ._session import Session

# How long the fork outlasts the call's timeout if the caller dies, in seconds.
LIFETIME_MARGIN = 60

# Plumbing needs no author, and moves no branch. The fork has no credentials with which Git LFS could download.
_PRELUDE = """set -e
export GIT_LFS_SKIP_SMUDGE=1 GIT_TERMINAL_PROMPT=0
git() {
    command git -c core.hooksPath=/dev/null -c core.fsmonitor= -c submodule.recurse=0 -c safe.directory='*' "$@"
}
"""
# Records all work as a tree, and checks out the newest commit of upstream that the work contains. A merge that has
# stopped at a conflict has already brought in the files of MERGE_HEAD. A lock belongs to a process of the parent.
_SHOW_UPSTREAM = """
(unset -f git; command -v git >/dev/null) || exit 101
test -e .git || exit 102
git rev-parse --git-dir >/dev/null
upstream=$(git rev-parse --quiet --verify --end-of-options "$UPSTREAM^{commit}") || exit 103
case $(git rev-parse --symbolic-full-name "$UPSTREAM") in HEAD | refs/heads/*) exit 105 ;; esac
test ! -e .git/rebase-merge -a ! -e .git/rebase-apply || exit 106
base=$(git merge-base "$upstream" HEAD $(git rev-parse --quiet --verify MERGE_HEAD)) || exit 104
rm -f .git/index.lock .git/MERGE_HEAD
git add --all
git write-tree >.git/node-mounts-work
git read-tree --reset -u "$base"
"""
# Checks out the work again, and lists the ignored paths. The patch cannot name those, because they have not changed.
_SHOW_WORK = """
git read-tree --reset -u "$(cat .git/node-mounts-work)"
git ls-files -z --others --ignored --exclude-standard --directory --no-empty-directory
"""

# The reason, the message and the remedy for each exit status.
_FAILURES: dict[int, tuple[Reason, str, str]] = {
    101: ("GitMissing", "the sandbox cannot run git", "Install Git in the pool's image."),
    102: ("GitFailed", "the workspace is no Git repository", "Pass the target= of a repository, or call patch()."),
    103: (
        "RefNotFound",
        "the sandbox's repository has no branch, tag or commit {upstream!r}",
        "Pass what was pulled, such as origin/main. `git branch --remotes` in the sandbox lists the branches.",
    ),
    104: (
        "GitFailed",
        "the sandbox's HEAD and {upstream!r} have no commit in common",
        "Pass what was pulled. In a shallow clone, run `git fetch --unshallow` first.",
    ),
    105: (
        "RefAmbiguous",
        "{upstream!r} is a local branch, which may contain the work or lack what was pulled",
        "Pass the remote's branch, such as origin/main, or a commit's ID.",
    ),
    106: (
        "GitFailed",
        "a rebase has stopped, so the files lack the commits that it has yet to apply",
        "Run `git rebase --continue` or `git rebase --abort` in the sandbox.",
    ),
}
_OTHER_FAILURE: tuple[Reason, str, str] = (
    "GitFailed",
    "git has failed in a fork of the sandbox ({stderr})",
    "Remove that cause in the sandbox, and repeat the call.",
)


async def patch_against(
    claims: Claims, origin: Session, to: Output, upstream: str, target: str | None, timeout: float
) -> PatchSummary:
    if not isinstance(upstream, str) or not upstream.strip() or "\0" in upstream:
        raise invalid_argument("upstream", f"{upstream!r} is no branch", remedy='Pass a name such as "origin/main".')
    deadline = deadline_after(timeout)

    def remaining() -> float:
        return deadline - time.monotonic()

    async with origin.in_use():
        request = await _request_for_fork(origin, target, remaining)
    [fork] = await claims.open_forks(origin, request, 1, deadline)
    try:
        await _run_git(fork._runtime, _SHOW_UPSTREAM, upstream.strip(), remaining())
        base = await fork._session.checkpoint(None, request.workdir, remaining())
        ignored = await _run_git(fork._runtime, _SHOW_WORK, upstream, remaining())
        summary: PatchSummary = await fork._session.patch(to, base, None, False, remaining())
        paths = {*summary.ignored_paths, *filter(None, ignored.split("\0"))}
        return replace(summary, ignored_paths=tuple(sorted(paths)))
    finally:
        await _end(claims, fork)


async def _request_for_fork(origin: Session, target: str | None, remaining: Callable[[], float]) -> Request:
    """The repository's settings can make Git run any program. So the fork gets no keys, and no shared storage."""
    present = await origin.mounts_in_place(remaining())
    target = origin.target_of(target)
    origin.workspace_at(target)
    if target == ROOT_TARGET:
        remedy = "Pass the target= of a workspace that is a repository, or run `git diff` in the sandbox."
        raise invalid_argument("target", "a root filesystem is no Git repository", target, remedy)
    mounts = _needed(present, target)
    starts = await origin.save([m.target for m in mounts if "workspace" in m.to_dict()], None, remaining())
    request = origin.request_for_fork(mounts, starts, target)
    pod = {key: value for key, value in request.pod.items() if key != "env"}
    lifetime = max(0, math.ceil(remaining())) + LIFETIME_MARGIN
    return replace(request, pod=pod, lifetime=lifetime, idle_timeout=None)


def _needed(mounts: Sequence[Mount], target: str) -> list[Mount]:
    """Returns the repository, and the mounts that may contain Git itself: the root, and read-only images."""

    def has_tools(mount: Mount) -> bool:
        entry = mount.to_dict()
        return mount.target == ROOT_TARGET or ("image" in entry and not is_copy(entry))

    return [mount for mount in mounts if mount.target == target or has_tools(mount)]


async def _run_git(runtime: Runtime, script: str, upstream: str, timeout: float) -> str:
    environment = {"UPSTREAM": upstream}
    result = await runtime.run(_PRELUDE + script, max(1, timeout), None, environment, command_flags(None, None))
    if result.exit_code != 0:
        reason, message, remedy = _FAILURES.get(result.exit_code, _OTHER_FAILURE)
        message = message.format(upstream=upstream, stderr=_quote(result.stderr))
        raise GitError(reason, message, remedy, runtime.session.workdir())
    return str(result.stdout)


async def _end(claims: Claims, fork: Any) -> None:
    """A failure must hide neither the patch, nor the reason why there is none."""
    try:
        await claims.terminate(fork, END_TIMEOUT)
    except NodeMountsError as error:
        warn(f"the fork that was made for a patch may stay until it expires: {error}")
