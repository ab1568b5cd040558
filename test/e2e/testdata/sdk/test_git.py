"""Follows docs/guides/use-git.md, with the Git servers of sdk_git_test.go in place of github.com."""

import io
import json
import os
import re
import subprocess
from pathlib import Path

import pytest
from lab import CONNECTION, NAMESPACE, POOL, kubectl, output
from node_mounts import Client, Workspace, WorkspaceWarning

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
    with pytest.warns(WorkspaceWarning, match="UpstreamChanges"):
        sandbox.patch(io.BytesIO())
    assert page.right_patch() == ["1", "0", "README.md"]

    page.on_server("cd app.git; commit NEWS")
    output(sandbox, "git pull --no-rebase origin main && echo uncommitted >new && rm NEWS")
    assert page.right_patch() == ["0", "4", "NEWS", "1", "0", "README.md", "1", "0", "new"]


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
