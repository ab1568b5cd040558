"""Reads the checkpoints of a workspace, with both clients and the CLI."""

import io
import json
import os
import pty
import re
import secrets
import subprocess
import tarfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
from agent import Agent
from cluster import NAMESPACE, Cluster, adas, built
from kubernetes import config
from repository import URL

from node_mounts import (
    ApiError,
    Change,
    Client,
    InvalidArgumentError,
    MountError,
    PatchSummary,
    PolicyDeniedError,
    Workspace,
    WorkspaceWarning,
)

COMMIT = "a" * 40
HOSTILE = "\x1b[2J\x9b2J\r\u202e"
BASE = {".git/HEAD": COMMIT, ".gitignore": "*.log\n", "README": "base\n", "src/main": "zero\n"}
TURNS = [
    {"note": "one", "files": {"src/main": "one\n", "draft": "draft\n"}},
    {"note": f"two{HOSTILE}", "files": {"src/main": f"two{HOSTILE}\n", "run.log": "", HOSTILE: ""}},
]
PULLED = {".git/HEAD": "b" * 40, "README": "upstream\n"}


@pytest.fixture
def workspace(mounts: Client, agent: Agent, served: Cluster, request: pytest.FixtureRequest) -> str:
    """The fake agent stores nothing, so this gives its workspace BASE, and TURNS or the parameter, afterwards."""
    name = "ws-" + secrets.token_hex(4)
    mounts.mount(agent.pod, Workspace("work", name, git=URL, ref=COMMIT, size="64Mi"), user="ada").unmount()
    directory = (
        served.store / NAMESPACE / served.call("GET", served.path("workspaces", adas(name)))["status"]["storeID"]
    )
    history = json.dumps({"url": URL, "commit": COMMIT, "git": BASE, "turns": getattr(request, "param", TURNS)})
    subprocess.run([built("clients"), "history", history, directory], check=True)
    return name


def test_any_checkpoint_is_read_and_compared(either: Client, workspace: str, tmp_path: Path) -> None:
    first, second = either.checkpoints(workspace, user="ada")
    assert (first.workspace, first.namespace, first.note, first.rewound_to) == (workspace, NAMESPACE, "one", None)
    assert first.added_bytes > 0

    [main] = either.listdir("src", workspace=workspace, checkpoint=first, user="ada")
    assert (main.name, main.type, main.size_bytes, main.mode, main.target) == ("main", "file", 4, 0o600, None)
    assert either.read("README", workspace=workspace, user="ada") == b"base\n"
    assert either.read("src/main", workspace=workspace, checkpoint=0, user="ada") == b"zero\n"
    assert either.read("draft", workspace=workspace, checkpoint=first.number, max_bytes=6, user="ada") == b"draft\n"

    diff = either.diff(workspace=workspace, since=first, user="ada")
    assert diff == [Change("A", HOSTILE), Change("D", "draft"), Change("M", "src/main")]
    assert (diff.ignored_paths, diff.warning) == (("run.log",), None)
    assert Change("A", "run.log") in either.diff(workspace=workspace, ignored=True, user="ada")

    assert either.patch(tmp_path / "patch", workspace=workspace, checkpoint=first, user="ada") == PatchSummary(None)
    (tmp_path / "src").mkdir()
    (tmp_path / "src/main").write_text(BASE["src/main"])
    subprocess.run(["git", "apply", "patch"], cwd=tmp_path, check=True)
    assert {path: (tmp_path / path).read_text() for path in ("src/main", "draft")} == TURNS[0]["files"]

    either.export(tar := io.BytesIO(), workspace=workspace, checkpoint=first, since=second, user="ada")
    assert b'{"path":"run.log","type":"D"}' in tar.getvalue()


def test_an_archive_has_the_unchanged_files_and_no_ignored_ones(either: Client, workspace: str) -> None:
    def members(path: str = "", ignored: bool = False) -> tuple[list[str], tuple[str, ...]]:
        summary = either.archive(stream := io.BytesIO(), path, workspace=workspace, ignored=ignored, user="ada")
        with tarfile.open(fileobj=io.BytesIO(stream.getvalue())) as tar:
            return [name for name in tar.getnames() if name != HOSTILE], summary.ignored_paths

    assert members() == ([".gitignore", "README", "src", "src/main"], (".git/", "run.log"))
    assert members("src") == (["src", "src/main"], ())
    assert "run.log" in members(ignored=True)[0]
    with pytest.raises(MountError, match="FileNotFound"):
        members("missing")
    with pytest.raises(InvalidArgumentError, match="plain tar"):
        either.archive("project.tar.gz", workspace=workspace, user="ada")


FILTERED = {".gitattributes": "*.bin filter=lfs\n", "model.bin": "weights", "README": "new\n"}


@pytest.mark.parametrize("workspace", [[{"files": FILTERED}]], indirect=True)
def test_a_patch_names_a_file_that_it_lacks_and_the_hint_gets_it(either: Client, workspace: str) -> None:
    with pytest.warns(WorkspaceWarning, match=r'(?s)ResultIncomplete.*"model.bin".*archive\(\).*read\(\)'):
        assert '"model.bin"' in str(either.patch(patch := io.BytesIO(), workspace=workspace, user="ada").warning)
    assert b"+new" in patch.getvalue()
    assert b"weights" not in patch.getvalue()
    assert either.read("model.bin", workspace=workspace, user="ada") == b"weights"
    either.archive(tar := io.BytesIO(), workspace=workspace, user="ada")
    assert b"weights" in tar.getvalue()


@pytest.mark.parametrize("workspace", [[{"files": PULLED}, {"files": PULLED | {"own": ""}}]], indirect=True)
def test_a_comparison_across_a_pull_warns(either: Client, served: Cluster, workspace: str) -> None:
    problem = """the changes in "./" may include upstream's"""
    with pytest.warns(WorkspaceWarning, match=f"(?s)UpstreamChanges.*{workspace}: {problem}.*patch_against"):
        assert problem in str(either.diff(workspace=workspace, user="ada").warning)
    with pytest.warns(WorkspaceWarning, match="UpstreamChanges"):
        assert problem in str(either.patch(io.BytesIO(), workspace=workspace, user="ada").warning)
    command = [built("node-mounts"), "diff", "--workspace", workspace, "--policy=assistants", "--user=ada"]
    env = os.environ | {"KUBECONFIG": served.kubeconfig_of("service")}
    for flags in ([], ["--patch"]):
        assert f"warning: {problem}" in on_a_terminal(command + flags, env)

    pulled, _ = either.checkpoints(workspace, user="ada")
    own = either.diff(workspace=workspace, since=pulled, user="ada")
    assert (own, own.warning) == ([Change("A", "own")], None)


def test_a_read_that_cannot_be_served_says_why(mounts: Client, workspace: str) -> None:
    first, second = mounts.checkpoints(workspace, user="ada")
    with pytest.raises(MountError, match=f"CheckpointNotFound.*the nearest is {second.number} "):
        mounts.diff(workspace=workspace, since=second.number + 100, user="ada")
    with pytest.raises(MountError, match=r"CheckpointNotFound.*another digest"):
        mounts.listdir(workspace=workspace, checkpoint=replace(first, digest=second.digest), user="ada")
    with pytest.raises(MountError, match=r"CheckpointNotFound.*does not descend from other"):
        mounts.diff(workspace=workspace, since=replace(first, workspace="other"), user="ada")
    with pytest.raises(InvalidArgumentError, match="only a workspace has checkpoints"):
        mounts.listdir(snapshot=workspace, checkpoint=first, user="ada")
    with pytest.raises(InvalidArgumentError, match="more than 4 bytes"):
        mounts.read("README", workspace=workspace, max_bytes=4, user="ada")
    with pytest.raises(PolicyDeniedError):
        mounts.checkpoints(adas(workspace), user="bob")


def test_a_person_without_an_export_group_learns_the_helm_value(served: Cluster, workspace: str) -> None:
    api_client = config.new_client_from_config(served.kubeconfig_of("ada"))
    person = Client(policy="assistants", namespace=NAMESPACE, api_client=api_client)
    with pytest.raises(ApiError, match=r"hint: .*controller\.exportGroups"):
        person.checkpoints(adas(workspace))


def test_a_burst_of_reads_succeeds(mounts: Client, workspace: str) -> None:
    with ThreadPoolExecutor(20) as threads:
        reads = [threads.submit(mounts.read, "README", workspace=workspace, user="ada") for _ in range(20)]
    assert {read.result() for read in reads} == {b"base\n"}


def on_a_terminal(command: list[str], env: dict[str, str]) -> str:
    """Returns what a terminal gets from a command, with the terminal's line ends as newlines."""
    ours, theirs = pty.openpty()
    output = b""
    with subprocess.Popen(command, env=env, stdout=theirs, stderr=theirs) as process:
        os.close(theirs)
        with suppress(OSError):  # EIO, once the command has ended
            while data := os.read(ours, 4096):
                output += data
    os.close(ours)
    assert process.returncode == 0, output
    return output.decode().replace("\r\n", "\n")


def test_the_cli_agrees_and_sends_no_control_characters_to_a_terminal(
    mounts: Client, served: Cluster, workspace: str
) -> None:
    env = os.environ | {"KUBECONFIG": served.kubeconfig_of("service")}

    def cli(arguments: str) -> list[str]:
        words = arguments.replace("NAME", workspace).split()
        return [built("node-mounts"), *words, "--policy=assistants", "--user=ada"]

    first, second = mounts.checkpoints(workspace, user="ada")
    listed = json.loads(subprocess.check_output(cli("checkpoints NAME -o json"), env=env))["checkpoints"]
    assert [(c["number"], c["digest"], c["note"]) for c in listed] == [
        (c.number, c.digest, c.note) for c in (first, second)
    ]
    piped = subprocess.check_output(cli("cat src/main --workspace NAME"), env=env)
    assert piped == f"two{HOSTILE}\n".encode()

    escaped = re.escape(r"\x1b[2J\u009b2J\r\u202e")
    for arguments, pattern in {
        "checkpoints NAME": rf"(?m)^{first.number} +20\S+Z +\d+ B +- +one$",
        "ls --workspace NAME": f'"{escaped}"\n',
        "cat src/main --workspace NAME": f"^two{escaped}\n$",
        f"cat src/main --workspace NAME --checkpoint {first.number}": "^one\n$",
        f"diff --workspace NAME --since {first.number} --patch": f"\n-one\n\\+two{escaped}\n",
    }.items():
        output = on_a_terminal(cli(arguments), env)
        assert re.search(pattern, output), output
        assert output.replace("\n", "").replace("\t", "").isprintable(), output
