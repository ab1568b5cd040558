"""A sandbox that sleeps keeps its $HOME, and the calls for history cover several workspaces."""

import pytest
from lab import NAMESPACE, OPTIONS, POOL, get, output, until
from node_mounts import Client, InvalidArgumentError, NodeMountsError, Workspace, WorkspaceWarning
from node_mounts.sandboxes import SandboxClient


@pytest.fixture
def sleepers():
    with SandboxClient(**OPTIONS, idle_timeout=3600) as client:
        yield client


@pytest.fixture
def store():
    with Client(policy="coding-agent", namespace=NAMESPACE) as client:
        yield client


def homes_of(user):
    return [o for o in get("workspaces")["items"] if o["spec"].get("user") == user.name and "homeOf" in o["spec"]]


def test_home_survives_sleep_and_forks_inherit_it(sleepers, store, ada):
    sandbox = sleepers.create_sandbox(POOL, **ada.call)
    output(sandbox, "mkdir -p ~/.local ~/.cache/pip ~/.npm; echo 1 | tee ~/.local/tool ~/.cache/pip/wheel ~/.npm/tarball")
    before = sandbox.checkpoint()
    assert [change.path for change in sandbox.diff(target="agent")] == [".cache", ".local/", ".local/tool", ".npm"]
    assert (list(before.others), dict(sandbox.workspaces)) == (["agent"], {"app": "app"})

    output(sandbox, "echo 2 >~/.local/tool; touch mistake")
    sandbox.rewind(before)
    fork = sandbox.fork()
    assert output(fork, "ls; cat ~/.local/tool; echo 3 >~/.local/tool") == "2"
    for each, tool in ((sandbox, "2"), (fork, "3")):
        each.suspend()
        assert output(each, "cat ~/.local/tool; ls ~/.cache/ ~/.npm/ | grep -v : | xargs") == tool
    sandbox.promote(fork, target=["app", "agent"], force=True)
    fork.terminate()
    assert (output(sandbox, "cat ~/.local/tool"), len(homes_of(ada))) == ("3", 1)

    sandbox.terminate()
    sandbox = sleepers.create_sandbox(POOL, **ada.call)
    assert output(sandbox, "cat ~/.local/tool") == "3"
    assert store.delete_workspace("app", force=True, user=ada.name)
    assert homes_of(ada) == []
    sandbox = sleepers.create_sandbox(POOL, **ada.call)
    assert output(sandbox, "ls -A ~ | xargs") == ".cache .npm"
    sandbox.terminate()


def test_a_caller_replaces_empties_or_omits_home(sleepers, store, ada):
    sandbox = sleepers.create_sandbox(POOL, **ada.call, home_size="16Mi")
    with pytest.warns(WorkspaceWarning, match="(?s)NoSpace: agent.*home_size="):
        sandbox.commands.run("touch ~/kept; head -c 20m /dev/zero >~/large; sleep 1; : >~/large")
    with pytest.raises(InvalidArgumentError, match="keep_home"):
        sandbox.unmount("agent")
    sandbox.mount(Workspace("agent", "own", size="16Mi"))
    assert (output(sandbox, "ls -A ~"), sandbox.home) == ("", None)
    sandbox.unmount("agent")
    assert output(sandbox, "ls ~ | xargs") == "kept large"
    sleepers.create_sandbox(POOL, **ada.call, home_size="32Mi")  # applies to the next Pod, so no node must grow it
    sandbox.suspend()

    for options in ({"keep_home": False}, {}):
        sandbox = sleepers.create_sandbox(POOL, **ada.call, **options)
        assert (output(sandbox, "ls -A ~"), sandbox.home) == ("", None)
        sandbox.suspend()

    sandbox = sleepers.create_sandbox(POOL, **ada.call, home_size="64Mi")
    assert output(sandbox, "head -c 20m /dev/zero >~/large; ls ~ | xargs") == "kept large"
    sandbox.suspend()
    store.delete_workspace(sandbox.home, user=ada.name)
    assert sandbox.checkpoint().others == {}
    assert output(sandbox, "ls ~") == ""
    sandbox.terminate()


def test_a_named_fork_inherits_home_and_a_later_namesake_does_not(sleepers, store, ada):
    parent = sleepers.create_sandbox(POOL, **ada.call)
    output(parent, "touch ~/key")
    before = parent.checkpoint()
    branch = sleepers.create_sandbox(POOL, user=ada.name, mounts=[Workspace("app", "branch", fork=before)])
    assert output(branch, "ls ~") == "key"
    store.delete_workspace("branch", force=True, user=ada.name)

    mounts = [Workspace("app", "copy", fork=before.others["agent"])]
    sleepers.create_sandbox(POOL, user=ada.name, mounts=mounts, keep_home=False).terminate()
    store.delete_workspace("app", force=True, user=ada.name)
    with pytest.raises(NodeMountsError, match=r"CheckpointPinned: app: .*\$HOME of an earlier.*copy"):
        sleepers.create_sandbox(POOL, **ada.call)
    store.delete_workspace("copy", user=ada.name)
    until(lambda: not homes_of(ada))
    sandbox = sleepers.create_sandbox(POOL, **ada.call)
    assert output(sandbox, "ls ~") == ""
    sandbox.terminate()


def test_home_is_retained_and_returns_with_its_workdir(sleepers, store, ada):
    sandbox = sleepers.create_sandbox(POOL, **ada.call)
    output(sandbox, "touch ~/kept")
    sandbox.suspend()
    store.delete_workspace("app", retain=True, user=ada.name)
    until(lambda: not homes_of(ada))
    sandbox = sleepers.create_sandbox(POOL, **ada.call)
    assert output(sandbox, "ls ~") == "kept"
    sandbox.terminate()


def test_several_workspaces_are_rewound_together(sandboxes, ada):
    mounts = [Workspace(name, name, size="16Mi") for name in ("lib", "untouched", "app")]
    sandbox = sandboxes.create_sandbox(POOL, user=ada.name, mounts=mounts)
    files = "cat ../lib/file file | xargs"
    output(sandbox, "echo 1 | tee file ../lib/file")
    before = sandbox.checkpoint("both")
    sandbox.pin(before, target="lib")
    assert [c.note for c in sandbox.checkpoints(target="lib")][-1] == "both"

    output(sandbox, "echo 2 | tee file ../lib/file")
    assert [change.path for change in sandbox.diff(before, target="lib")] == ["file"]
    with pytest.warns(WorkspaceWarning, match="NotRewound: lib") as warned:
        sandbox.rewind(before)
    assert (output(sandbox, files), len(warned)) == ("2 1", 1)
    with pytest.raises(InvalidArgumentError, match="only one of"):
        sandbox.rewind(before.number, target=["app", "lib"])

    output(sandbox, "echo 3 >file; (cd ../lib; sleep 600 &)")
    with pytest.raises(NodeMountsError, match="WorkspaceBusy: lib"):
        sandbox.rewind(before, target=["app", "lib"])
    assert output(sandbox, files) == "2 3"
    rewound = sandbox.rewind(before, target=["app", "lib"], stop_processes=True)
    assert (output(sandbox, files), len(rewound.others["lib"].stopped)) == ("1 1", 1)
    sandbox.rewind(rewound.previous, target=["lib", "app"])
    assert output(sandbox, files) == "2 3"
