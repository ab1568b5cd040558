"""OpenAI's Agents SDK with our adapter. The models are scripts, and no request leaves the cluster."""

import asyncio
import io
import json
import os
import re
import warnings
from functools import partial
from pathlib import Path

import agents
import pytest
from agents import RunConfig, Runner, RunState, function_tool
from agents.sandbox import LocalSnapshotSpec, Manifest, SandboxAgent, SandboxRunConfig
from agents.sandbox.capabilities import Shell, Skill, Skills
from agents.sandbox.entries import Dir, File, LocalDir
from agents.sandbox.errors import WorkspaceArchiveReadError, WorkspaceArchiveWriteError, WorkspaceReadNotFoundError
from agents.sandbox.manifest import Environment
from agents.testing import ScriptedModel, assistant_message, function_call
from frameworks import read_and_end, turn_of_the_page
from lab import CONNECTION, KEYS, OPTIONS, POOL, output
from node_mounts import InvalidArgumentError
from node_mounts.openai_agents import NodeMountsSandboxClient
from node_mounts.sandboxes import AsyncSandboxClient
from openai.types.responses import ResponseCustomToolCall

agents.set_tracing_disabled(True)


@pytest.fixture
def other(sandboxes, ada):
    """Another caller's object for the sandbox."""
    return sandboxes.create_sandbox(POOL, **ada.call, idle_timeout=300)


@pytest.fixture
def replica(ada, other, tmp_path, monkeypatch):
    """Calls a function with an adapter of its own, as one request to a service would."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))  # of the SDK's default snapshots
    monkeypatch.chdir(tmp_path)

    async def request(work):
        async with AsyncSandboxClient(**OPTIONS, idle_timeout=300) as sandboxes:
            return await work(NodeMountsSandboxClient(await sandboxes.create_sandbox(POOL, **ada.call)))

    yield lambda work: asyncio.run(request(work))
    other.terminate()


def shell(command, **arguments):
    return function_call("exec_command", {"cmd": command, **arguments}, call_id=os.urandom(4).hex())


def scripted(*calls):
    return ScriptedModel([[item] for item in (*calls, assistant_message("done"))])


def run(agent, client, input="work", **config):
    return Runner.run(agent, input, run_config=RunConfig(sandbox=SandboxRunConfig(client=client, **config)))


def outputs(result):
    return [item.output.rpartition("Output:\n")[2].strip() for item in result.new_items if hasattr(item, "output")]


@function_tool(needs_approval=True)
def deploy() -> str:
    return "deployed"


@pytest.mark.parametrize("has_own_snapshot", [False, True])
@pytest.mark.parametrize("sleeps", [False, True])
def test_a_resumed_run_keeps_what_was_written_meanwhile(replica, other, tmp_path, has_own_snapshot, sleeps):
    config = {"snapshot": LocalSnapshotSpec(base_path=tmp_path / "snapshots")} if has_own_snapshot else {}
    model = scripted(shell("echo old >plan"), function_call("deploy", {}, call_id="deploy"), shell("cat plan new"))
    agent = SandboxAgent(name="coder", model=model, tools=[deploy])
    stored = json.dumps(replica(partial(run, agent, **config)).to_state().to_json())
    output(other, "grep old plan && echo newer >plan && echo new >new")
    if sleeps:
        other.suspend()

    async def resume(client):
        state = await RunState.from_json(agent, json.loads(stored))
        state.approve(state.get_interruptions()[0])
        return await run(agent, client, state, **config)

    assert outputs(replica(resume))[-1] == "newer\nnew"
    assert list(tmp_path.rglob("*.tar")) == []


def test_entries_fill_only_what_is_missing(replica, other, tmp_path):
    (tmp_path / "source").mkdir()
    (tmp_path / "source/tool").write_text("#!/bin/sh\necho tool")
    (tmp_path / "source/tool").chmod(0o755)
    first = File(content=b"first\n")
    entries = {
        ".": LocalDir(src=Path("source")),
        "a b": first,
        "link": first,
        "copy": LocalDir(src=Path("source")),
        "docs": Dir(children={"edited": first, "deep": Dir(children={"edited": first})}),
    }

    def turn(command):
        agent = SandboxAgent(name="coder", model=scripted(shell(command)), default_manifest=Manifest(entries=entries))
        return outputs(replica(partial(run, agent)))[0].split()

    files = "tool 'a b' copy/tool docs/edited docs/deep/edited"
    assert turn("./tool; cat 'a b' docs/deep/edited") == ["tool", "first", "first"]
    output(other, f"for f in {files}; do echo newer >\"$f\"; done; chmod 700 docs; ln -sf absent link")
    entries["docs"].children["added"] = first
    assert turn(f"cat {files} docs/added; stat -c %a docs; ls absent 2>&-") == [*5 * ["newer"], "first", "700"]


def test_a_changed_entry_replaces_all_but_edited_files(replica, other, tmp_path):
    source = tmp_path / "source"
    source.mkdir()

    def turn(text, *names):
        for old in source.iterdir():
            old.unlink()
        for name in names:
            (source / name).write_text(f"{text}\n")
            (source / name).chmod(0o755)
        file = File(content=f"{text}\n".encode())
        entries = {"d": Dir(children={"file": file, "edited": file, "copy": LocalDir(src=Path("source"))})}
        model = scripted(shell("grep -r . d | sort"))
        return outputs(replica(partial(run, SandboxAgent(name="coder", model=model), manifest=Manifest(entries=entries))))

    turn("v1", "kept", "removed")
    output(other, "echo mine >d/edited")
    with pytest.warns(UserWarning, match="d/edited may have edits"):
        [files] = turn("v2", "kept", "added")
    assert files.split() == ["d/copy/added:v2", "d/copy/kept:v2", "d/edited:mine", "d/file:v2"]
    output(other, "test -x d/copy/added && test -x d/copy/kept && rm d/edited")
    assert turn("v3")[0].split() == ["d/edited:v3", "d/file:v3"]
    assert "node-mounts-entries" not in str(other.diff())


def test_a_capability_overwrites_nothing_in_a_live_session(replica, other):
    output(other, "mkdir -p .agents/edited && echo newer >.agents/edited/SKILL.md")
    skills = Skills(skills=[Skill(name=name, description=name, content="first\n") for name in ("edited", "added")])
    model = scripted(shell("cat .agents/added/SKILL.md .agents/edited/SKILL.md"))

    async def work(client):
        async with await client.create() as session:
            return await run(SandboxAgent(name="coder", model=model, capabilities=[Shell(), skills]), None, session=session)

    with pytest.warns(UserWarning, match="edited/SKILL.md may have edits"):
        assert outputs(replica(work)) == ["first\nnewer"]


def test_the_tools_work_and_the_end_of_a_run_ends_no_process(replica, other, ada):
    instance = other.instance_id()
    server = output(other, "sleep 1000 >/dev/null 2>&1 & echo $!")

    def patch(body):
        text = f"*** Begin Patch\n{body}\n*** End Patch\n"
        return ResponseCustomToolCall(type="custom_tool_call", name="apply_patch", call_id=os.urandom(4).hex(), input=text)

    model = scripted(
        patch("*** Add File: src/a\n+one"),
        patch("*** Update File: src/a\n*** Move to: src/b\n@@\n-one\n+two"),
        shell("echo so far; sleep 1000", yield_time_ms=2000),
        shell("echo $PWD $API_KEY $MODE * $(cat b)", workdir="src"),
    )
    manifest = Manifest(environment=Environment(value={"MODE": "test"}))
    *_, timed_out, last = outputs(replica(partial(run, SandboxAgent(name="coder", model=model), manifest=manifest)))
    assert "timed out" in timed_out and "so far" in timed_out
    assert last == f"/home/app/src {ada.key} test b two"
    assert other.instance_id() == instance
    output(other, f"kill {server}")


def test_what_cannot_work_is_refused(replica, other):
    async def work(client):
        secret = File(content=b"secret", ephemeral=True)
        for cause, options in {
            "ephemeral": {"default_manifest": Manifest(entries={"new": Dir(children={"token": secret})})},
            "not the sandbox's workdir": {"default_manifest": Manifest(root="/tmp/unsaved")},
            "run_as": {"run_as": "bob"},
        }.items():
            with pytest.raises(InvalidArgumentError, match=cause):
                await run(SandboxAgent(name="coder", model=scripted(), **options), client)
        async with await client.create(manifest=Manifest(root="/home/app/")) as session:
            with pytest.raises(WorkspaceReadNotFoundError):
                await session.read(Path("new/token"))

    replica(work)
    with pytest.raises(InvalidArgumentError, match="no AsyncSandbox"):
        NodeMountsSandboxClient(other)


@pytest.mark.parametrize("command", ["ln -s ../keys/API_KEY", "mkdir"])
def test_a_session_reads_neither_a_key_nor_a_directory(replica, other, command):
    output(other, f"{command} path")

    async def work(client):
        async with await client.create() as session:
            with pytest.raises(WorkspaceArchiveReadError):
                await session.read(Path("path"))

    replica(work)


def test_the_page_works(ada):
    turn = turn_of_the_page("agents", scripted(shell("echo hello >greeting")))
    assert asyncio.run(turn(ada.name, "Greet me")) == "done"
    assert read_and_end(ada, "greeting") == b"hello\n"


def test_a_path_in_the_home_directory_is_not_written_into_the_workspace(replica, other):
    async def write(client):
        async with await client.create() as session:
            with pytest.raises(WorkspaceArchiveWriteError):
                await session.write(Path("~/.npmrc"), io.BytesIO(b"token"))
            with pytest.raises(WorkspaceArchiveWriteError):
                await session.mkdir("$HOME/.config", parents=True)

    replica(write)
    assert output(other, "ls -A") == ""


def test_an_entry_whose_copy_has_failed_is_copied_again(replica, other, tmp_path):
    (tmp_path / "repo").mkdir()
    for name in "abcd":
        (tmp_path / "repo" / name).write_bytes(bytes(6 << 20))
    output(other, "head -c 40000000 /dev/zero >large")
    manifest = Manifest(entries={"repo": LocalDir(src=Path("repo"))})
    with warnings.catch_warnings(), pytest.raises(Exception, match="NoSpace|full|repo"):
        warnings.simplefilter("ignore")
        replica(partial(run, SandboxAgent(name="coder", model=scripted()), manifest=manifest))
    output(other, "rm large")
    agent = SandboxAgent(name="coder", model=scripted(shell("echo repo/*")))
    assert outputs(replica(partial(run, agent, manifest=manifest))) == ["repo/a repo/b repo/c repo/d"]
