"""Follows docs/guides/use-git.md, with the Git servers of sdk_git_test.go in place of github.com."""

import asyncio
import io
import json
import os
import re
import subprocess
import tarfile
from pathlib import Path

import pytest
from lab import CONNECTION, NAMESPACE, OPTIONS, POOL, claims, kubectl, output
from node_mounts import Client, GitError, Workspace, WorkspaceWarning
from node_mounts.sandboxes import AsyncSandboxClient, _upstream
from test_hints import hint

SERVER, HOSTILE, TOKEN = (os.environ[name] for name in ("GIT_SERVER", "HOSTILE_SERVER", "GIT_TOKEN"))
# app contains the submodule lib, which contains the submodule inner.
REPOSITORIES = """
for name in inner lib app; do
    git init -b main $name.git; cd $name.git; git config http.receivepack true
    commit README.md; commit NEWS; cd ..
done
cd lib.git; git submodule add ../inner.git; commit NEWS
cd ../app.git; git submodule add ../lib.git
git config -f .gitmodules submodule.lib.url "git@$GIT_SERVER:$(basename "$(dirname "$PWD")")/lib.git"
commit NEWS; git tag v1
"""
UPSTREAM_MOVES = "cd lib.git; commit NEWS; cd ../app.git; git -C lib pull; commit NEWS"


class Page:
    """The page for a new user, who is also the organization. `names` holds the variables of its code."""

    def __init__(self, user):
        text = Path(os.environ["REPOSITORY"], "docs/guides/use-git.md").read_text()
        text = re.sub(r"\b(ada|acme)\b", user, text).replace("github.com", SERVER).replace("assistants", POOL)
        text = text.replace("SandboxClient(", "SandboxClient(connection, ")
        self.create, self.push, self.patch = re.findall("```python\n(.*?)```", text, re.DOTALL)
        self.names = {"connection": CONNECTION}
        self.directory = Path(os.environ["GIT_ROOT"], user)
        self.directory.mkdir()
        (self.directory / "charts").symlink_to(Path(os.environ["REPOSITORY"], "charts"))
        self.on_server(REPOSITORIES)
        self.on_server(re.findall("```sh\n(.*?)```", text, re.DOTALL)[0])
        trust = {"ca.crt": Path(os.environ["GIT_SSL_CAINFO"]).read_text(), "GIT_SSL_CAINFO": "/home/git/ca.crt"}
        kubectl("patch", "secret", f"{user}-gitconfig", "-p", json.dumps({"stringData": trust}))

    def on_server(self, script):
        prelude = """export KUBECONFIG=$ADMIN_KUBECONFIG GIT_ALLOW_PROTOCOL=file
commit() { echo upstream >>$1; git add -A; git -c user.name=Bob -c user.email=bob@example.org commit -m $1; }
"""
        return subprocess.check_output(["bash", "-ec", prelude + script], cwd=self.directory, text=True).strip()

    def run(self, code):
        exec(code, self.names)
        return self.names["sandbox"]

    def right_patch(self):
        """Checks that the page's patch applies upstream, and returns the lines that it adds and deletes."""
        self.run(self.patch)
        return self.on_server(f"git -C app.git apply --check --numstat {Path.cwd()}/fix.patch").split()


@pytest.fixture
def page(ada, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    page = Page(ada.name)
    yield page
    page.names["sandbox"].terminate()


@pytest.mark.parametrize("start", ['ref="main"', 'ref="v1", depth=1'])
def test_the_page_works_as_printed(page, start):
    sandbox = page.run(page.create.replace('ref="main"', start))
    assert output(sandbox, "cat lib/inner/NEWS; git status --short") == "upstream"
    with pytest.warns(WorkspaceWarning, match='UpstreamChanges.*"lib/'):
        sandbox.diff()
    page.on_server(UPSTREAM_MOVES)
    page.run(page.push)
    assert page.on_server("git -C app.git log --format=%an:%s main...fix") == "Ada Lovelace:Fix the README"
    with hint("call the sandbox's patch_against()"):
        sandbox.patch(io.BytesIO())
    assert page.right_patch() == ["1", "0", "README.md"]

    page.on_server("cd app.git; commit NEWS")
    output(sandbox, "git pull --no-rebase origin main && echo uncommitted >new && rm NEWS")
    assert page.right_patch() == ["0", "4", "NEWS", "1", "0", "README.md", "1", "0", "new"]


WORK = r"""
printf 'dist/\n.env\n' >.gitignore
mkdir dist; git mv NEWS dist/; echo KEY >.env; echo KEY >dist/untracked
echo '*.bat text eol=crlf' >.gitattributes; printf 'a\r\n' >run.bat
python3 -m venv --without-pip .venv; echo '*' >.venv/.gitignore
"""


def test_a_patch_and_an_archive_have_what_git_would_add(page):
    sandbox = page.run(page.create)
    output(sandbox, WORK)
    left_out = (".env", ".git/", ".venv/", "dist/untracked")
    want = output(sandbox, "cp .git/index /tmp; export GIT_INDEX_FILE=/tmp/index; git add -A; git ls-files -s")
    page.on_server("git clone app.git clone")
    with pytest.warns(WorkspaceWarning, match='ResultIncomplete.*omits "lib/"'):
        assert sandbox.patch("whole.patch").ignored_paths == left_out
    assert sandbox.patch_against("own.patch", "origin/main").ignored_paths == left_out
    for name in ("whole", "own"):
        apply = f"cd clone; git reset -q --hard; git apply --3way {Path.cwd()}/{name}.patch; git ls-files -s"
        assert page.on_server(apply) == want

    assert set(sandbox.archive("project.tar").ignored_paths) == {*left_out, "lib/.git", "lib/inner/.git"}
    with tarfile.open("project.tar") as tar:
        files = [member.name for member in tar if member.isfile()]
    assert "lib/inner/NEWS" in files
    assert [name for name in files if not name.startswith("lib/")] == re.findall("(?m)^100.*\t(.*)", want)


def test_the_fork_for_a_patch_gets_no_keys_and_leaves_nothing(page, ada, monkeypatch):
    sandbox = page.run(page.create)
    sandbox.mount(Workspace("agent", "home", size="16Mi"))
    output(sandbox, "echo secret >/home/agent/key")
    page.on_server(UPSTREAM_MOVES)
    page.run(page.push)
    # Git runs this filter for the new file, and fails if the fork has another mount or a key.
    isolated = 'test ! -e /home/git -a ! -e /home/agent/key && test -z "$GIT_CONFIG_COUNT" && cat'
    output(sandbox, f"git config filter.spy.clean '{isolated}'; git config filter.spy.required true")
    output(sandbox, "git config filter.spy.smudge cat; echo 'spy filter=spy' >.git/info/attributes; echo work | tee new >spy")
    state = "python3 -c \"import pathlib; print(sorted((p, p.stat().st_mtime_ns) for p in pathlib.Path().rglob('*')))\""
    before = output(sandbox, state), sandbox.instance_id(), ada.workspaces()

    def check_nothing_is_left():
        assert (output(sandbox, state), sandbox.instance_id(), ada.workspaces()) == before
        assert len(claims()) == 1

    with pytest.raises(GitError, match="RefNotFound.*origin/typo"):
        sandbox.patch_against("none.patch", "origin/typo")
    with pytest.raises(FileNotFoundError):
        sandbox.patch_against("absent/fix.patch", "origin/main")
    with hint("Pass the target= of a repository"):
        sandbox.patch_against("none.patch", "origin/main", target="agent")
    sandbox.patch(io.BytesIO(), target="agent")
    assert os.listdir() == []
    check_nothing_is_left()

    async def cancel(*_):
        asyncio.current_task().cancel()
        await asyncio.Event().wait()

    async def main():
        async with AsyncSandboxClient(**OPTIONS) as client:
            twin = await client.get_sandbox(sandbox.claim_name)
            with monkeypatch.context() as patch, pytest.raises(asyncio.CancelledError):
                patch.setattr(_upstream, "_run_git", cancel)
                await asyncio.create_task(twin.patch_against("none.patch", "origin/main"))
            check_nothing_is_left()
            await twin.suspend()
            await twin.patch_against("fix.patch", "origin/main")

    asyncio.run(main())
    assert (claims(), ada.workspaces()) == ([], before[-1])
    changed = page.on_server(f"git -C app.git apply --check --numstat {Path.cwd()}/fix.patch").split()
    assert changed[:6] == ["1", "0", "README.md", "1", "0", "new"]


def test_git_works_after_a_resume_a_rewind_and_a_fork(page):
    page.run(page.create).terminate()
    sandbox = page.run(page.create)
    start = sandbox.checkpoint()
    page.on_server(UPSTREAM_MOVES)
    page.run(page.push)
    sandbox.rewind(start)
    fork = sandbox.fork()
    for each in (sandbox, fork):
        assert output(each, "git status --short --branch") == "## main...origin/main"
        output(each, "git pull --recurse-submodules && git gc")
        with pytest.warns(WorkspaceWarning, match="UpstreamChanges"):
            each.diff(since=start if each is sandbox else None)
        pulled = each.checkpoint()
        output(each, "echo again >>README.md && git commit -am Again && git push --force origin HEAD:fix && git fsck")
        assert [change.path for change in each.diff(since=pulled)] == ["README.md"]
        assert page.on_server("git -C app.git rev-parse fix") == output(each, "git rev-parse HEAD")
    fork.terminate()


def test_the_token_reaches_no_checkpoint_command_line_or_other_host(page, ada):
    sandbox = page.run(page.create)
    sandbox.mount(Workspace("agent", "home", size="64Mi"))
    output(sandbox, "git config --global credential.helper store; git config credential.helper 'store --file=stored'")
    output(sandbox, "env >environment; GIT_TRACE=$PWD/trace GIT_TRACE_CURL=$PWD/trace git push origin HEAD:traced")
    assert b"git.credential" in sandbox.files.read("trace")  # it lists each command line

    for url in (f"https://{HOSTILE}/lib.git", f"https://{SERVER.replace(':', '%3A')}@{HOSTILE}/lib.git"):
        output(sandbox, f"git config -f .gitmodules submodule.lib.url {url} && git submodule sync")
        assert "could not read" in sandbox.commands.run("git submodule update --remote").stderr
    for url in (f"http://{SERVER}", "https://example.org"):
        assert "could not read" in sandbox.commands.run(f"echo url={url} | git credential fill").stderr

    mounts = Client(policy="coding-agent", namespace=NAMESPACE)
    for target, workspace in sandbox.workspaces.items():
        sandbox.checkpoint(target=target)
        mounts.export(tar := io.BytesIO(), workspace=workspace, git=True, user=ada.name)
        assert b"helper = store" in tar.getvalue()
        assert TOKEN.encode() not in tar.getvalue()
