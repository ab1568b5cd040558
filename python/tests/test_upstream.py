"""The commands of patch_against, with real Git. test/e2e/testdata/sdk/test_git.py makes the call in a sandbox."""

import os
import subprocess
from pathlib import Path

import pytest

from node_mounts.sandboxes._upstream import _FAILURES, _PRELUDE, _SHOW_UPSTREAM, _SHOW_WORK

START = """
commit() { echo "$2" >>"$1"; git add -A; git commit -qm "$1"; }
git init -qb main ../server; cd ../server; echo 'dist/' >.gitignore; commit shared base; commit mine base
git clone -q . ../work; commit shared pulled; commit news pulled; cd ../work; commit mine work
"""
UPSTREAM = {".gitignore": "dist/\n", "shared": "base\npulled\n", "mine": "base\n", "news": "pulled\n"}


def shell(directory: Path, script: str, **variables: str) -> subprocess.CompletedProcess[str]:
    env = {"PATH": os.environ["PATH"], "HOME": str(directory.parent), "GIT_CONFIG_NOSYSTEM": "1"} | variables
    return subprocess.run(["/bin/sh", "-ec", script], cwd=directory, env=env, text=True, capture_output=True)


def files(directory: Path) -> dict[str, str]:
    paths = {str(path.relative_to(directory)): path for path in directory.rglob("*") if path.is_file()}
    return {name: path.read_text() for name, path in paths.items() if not name.startswith(".git/")}


def clone_after(tmp_path: Path, work: str) -> Path:
    (directory := tmp_path / "work").mkdir()
    identity = {f"GIT_{who}_{what}": "ada" for who in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")}
    result = shell(directory, START + work, **identity)
    assert result.returncode == 0, result
    return directory


@pytest.mark.parametrize(
    "work",
    [
        "git pull --rebase; echo new >untracked; rm news",
        "git pull --no-rebase; mkdir dist; echo built >dist/app; git add -f dist; git mv mine moved",
        "git pull --rebase; (cd ../server; commit news later); git fetch",
        "commit shared conflict; git pull --no-rebase && exit 1; test -e .git/MERGE_HEAD",
        "git pull --rebase; git switch --detach; touch .git/index.lock",
        "git pull --rebase; cd .git/hooks; echo 'touch ran' >post-index-change; chmod +x post-index-change",
    ],
)
def test_the_fork_shows_what_was_pulled_and_then_the_work(tmp_path: Path, work: str) -> None:
    directory = clone_after(tmp_path, work)
    before = files(directory)
    for script, expected in ((_SHOW_UPSTREAM, UPSTREAM), (_SHOW_WORK, before)):
        result = shell(directory, _PRELUDE + script, UPSTREAM="origin/main")
        assert result.returncode == 0, result
        assert files(directory) == expected


@pytest.mark.parametrize(
    ("work", "variables", "message"),
    [
        ("", {"UPSTREAM": "origin/typo"}, "has no branch"),
        ("", {"UPSTREAM": "--all"}, "has no branch"),
        ("git pull --rebase", {"UPSTREAM": "main"}, "is a local branch"),
        ("git switch --detach", {"UPSTREAM": "HEAD"}, "is a local branch"),
        ("commit shared conflict; git pull --rebase && exit 1; test -e .git/REBASE_HEAD", {}, "a rebase has stopped"),
        ("", {"PATH": "/absent"}, "cannot run git"),
        ("rm -rf .git", {}, "no Git repository"),
        ("git checkout --orphan other; commit other work", {}, "no commit in common"),
    ],
)
def test_a_failure_has_its_cause(tmp_path: Path, work: str, variables: dict[str, str], message: str) -> None:
    result = shell(clone_after(tmp_path, work), _PRELUDE + _SHOW_UPSTREAM, **{"UPSTREAM": "origin/main"} | variables)
    assert message in _FAILURES[result.returncode][1]
