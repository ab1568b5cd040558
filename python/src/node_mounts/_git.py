"""Resolves branches and tags with the caller's git, and so with its proxy and CAs, and its credentials or a token."""

import os
import re
import subprocess
import time

from ._errors import GitError, invalid_argument
from ._mounts import Git
from ._types import Json

ATTEMPTS = 3
RETRY_INTERVAL = 1
TIMEOUT = 30

# git sees the URL before the API server does. It must not get credentials, a local path or a transport that runs a
# command.
URL = re.compile(r"(https://|(ssh://)?\w[\w.-]{0,63}@)[\w\[][\w.:\[\]-]*[:/][^\s?#@]+", re.ASCII)
# The address of a forge's page for a branch, a file or a change. The group is the repository.
WEB_PAGE = re.compile("(https://[^/]+/[^/]+/.+?)/(-|tree|blob|src|commits?|pulls?)/")
PASS_A_COMMIT = "pass a commit ID of 40 digits as ref="
# A credential helper that reads its environment, because other users of the machine can see a command's arguments.
HELPER = r"""!f() { printf 'username=%s\npassword=%s\n' "$NODE_MOUNTS_USERNAME" "$NODE_MOUNTS_TOKEN"; }; f"""


def resolve(mount: Git, deadline: float) -> Json:
    """Returns the commit of `mount.ref`, and its branch if it names one. It blocks."""
    name = mount.ref
    if "$(" in mount.url:
        message = "a branch or a tag cannot be resolved in a URL with variables"
        raise invalid_argument("ref", message, mount.target, f"Write the URL out, or {PASS_A_COMMIT}.")
    if not URL.fullmatch(mount.url):
        forms = "https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH"
        message = f"the url must be {forms}, without a query, a fragment or credentials, such as USER@ after https://"
        raise invalid_argument("url", message, mount.target)
    if not re.fullmatch(r"[^\x00-\x20~^:?*\[\\]+", name):
        raise invalid_argument("ref", "the ref must be a branch, a tag or a commit ID", mount.target)

    names = [name] if name == "HEAD" or name.startswith("refs/") else [f"refs/heads/{name}", f"refs/tags/{name}"]
    commits = {}  # by ref
    links = {}  # the ref that each symbolic one points to
    for line in _ls_remote(mount, [*names, *(f"{n}^{{}}" for n in names)], deadline).splitlines():
        value, _, ref = line.partition("\t")
        if value.startswith("ref: "):
            links[ref] = value.removeprefix("ref: ")
        else:
            commits[ref] = value
    found = [n for n in names if n in commits]
    if not found:
        raise _not_found(mount, deadline)
    if len(found) > 1:
        message = f"{mount.url} has both a branch and a tag {name!r}"
        raise GitError("RefAmbiguous", message, f'Pass ref="{found[0]}" or ref="{found[1]}".', mount.target)
    ref = found[0]
    resolved = {"commit": commits.get(ref + "^{}", commits[ref])}  # an annotated tag has an ID of its own
    if (branch := links.get(ref, ref)).startswith("refs/heads/"):
        resolved["branch"] = branch.removeprefix("refs/heads/")
    return resolved


def _not_found(mount: Git, deadline: float) -> GitError:
    problem, remedy = f"has no branch or tag {mount.ref!r}", f"Correct the name, or {PASS_A_COMMIT}."
    if not _ls_remote(mount, ["refs/heads/*", "refs/tags/*"], deadline):
        problem, remedy = "is empty", "Push a first commit, or start without a repository and run git clone there."
    elif mount.ref == "HEAD":
        problem, remedy = "has no default branch", "Pass a branch as ref=."
    return GitError("RefNotFound", f"{mount.url} {problem}", remedy, mount.target)


def _credentials(mount: Git) -> tuple[list[str], dict[str, str]]:
    """Returns the options and the variables that make git use the mount's token."""
    if mount.token is None:
        return [], {}
    host = mount.url.split("/")[2]
    # The empty value removes the caller's helpers, which would store the token and use it for other users. The new one
    # does not apply after a redirect to another host.
    options = ["-c", "credential.helper=", "-c", f"credential.https://{host}.helper={HELPER}"]
    return options, {"NODE_MOUNTS_USERNAME": mount.username or "x-access-token", "NODE_MOUNTS_TOKEN": mount.token}


def _ls_remote(mount: Git, patterns: list[str], deadline: float) -> str:
    options, variables = _credentials(mount)
    # git's exit status does not distinguish a dropped connection from a refusal, so every failure is retried.
    for attempt in range(ATTEMPTS):
        time.sleep(attempt * RETRY_INTERVAL)
        try:
            result = subprocess.run(
                ["git", *options, "ls-remote", "--symref", "--", mount.url, *patterns],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                env=os.environ | variables | {"GIT_TERMINAL_PROMPT": "0"},
                start_new_session=True,  # without a terminal, ssh cannot prompt either
                timeout=min(TIMEOUT, max(1, deadline - time.monotonic())),
            )
        except OSError as error:
            message = f"cannot run git to resolve {mount.ref!r}: {error.strerror}"
            raise GitError("GitMissing", message, f"Install git, or {PASS_A_COMMIT}.", mount.target) from None
        except subprocess.TimeoutExpired:
            cause = "the server did not respond in time"
        else:
            if result.returncode == 0:
                return result.stdout
            cause = _without_credentials(result.stderr, mount.token)
        if time.monotonic() >= deadline:
            break
    access = "pass token= or give this process's git access, because it does not use secret_name"
    if mount.token:
        access = "that the token may read the repository"
    remedy = f"Check the URL, and {access}; or {PASS_A_COMMIT}."
    if page := WEB_PAGE.match(mount.url):
        remedy = f"This looks like the address of a web page, not of a repository: use {page[1]}, and ref=. {remedy}"
    raise GitError("GitFailed", f"cannot resolve {mount.ref!r} in {mount.url}: {cause}", remedy, mount.target)


def _without_credentials(stderr: str, token: str | None) -> str:
    """Returns git's own errors. Its configuration may add credentials to a URL, and a server or a trace echo them."""
    if token:
        stderr = stderr.replace(token, "")
    lines = [line for line in stderr.splitlines() if line.startswith(("fatal: ", "ssh: "))]
    return re.sub(r"(?<=://)\S*@|\?[^\s']+", "", " ".join(lines))[:500] or "git ls-remote failed"
