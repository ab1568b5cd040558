"""Powers off the node of two sandboxes, and follows the errors that their users get."""

import asyncio
import os
import re
from datetime import timedelta
from urllib.request import urlopen

import pytest
from lab import KEYS, NAMESPACE, OPTIONS, POOL, User, get, output, until
from node_mounts import Client, NodeMountsError, Workspace, WorkspaceWarning
from node_mounts.aio import AsyncClient
from node_mounts.sandboxes import AsyncSandboxClient, SandboxClient

LOST_NODE = os.environ["LOST_NODE"]
CLIENT_OPTIONS = {"policy": "coding-agent", "namespace": NAMESPACE}


def node_of(sandbox):
    return get("pod", sandbox.sandbox_id)["spec"]["nodeName"]


def follow(failure, client):
    """Makes the call that an error names."""
    print(failure.value)
    return eval(re.search(r"Client\.take_over\(.*?\)", failure.value.remedy)[0], {"Client": client})


def warm_nodes():
    ready = [pod for pod in get("pods")["items"] if {"type": "Ready", "status": "True"}.items() <= ready_condition(pod)]
    return [pod["spec"]["nodeName"] for pod in ready]


def ready_condition(pod):
    return next((c for c in pod["status"].get("conditions", []) if c["type"] == "Ready"), {}).items()


def test_one_call_continues_a_sandbox_whose_node_is_lost(ada):
    sandboxes = SandboxClient(**OPTIONS, idle_timeout=3600)
    app = Workspace("app", "app", size="64Mi", save_interval=timedelta(hours=1))  # "unsaved" must stay so
    mounts = [KEYS, Workspace("agent", "home", size="16Mi"), app]
    grace = User()
    grace.call["mounts"] = [KEYS, app]
    sandbox, graces = sandboxes.create_sandbox(POOL, user=ada.name, mounts=mounts), sandboxes.create_sandbox(POOL, **grace.call)
    assert node_of(sandbox) == node_of(graces) == LOST_NODE
    output(sandbox, "echo saved | tee work ~/settings")
    sandbox.checkpoint(target="agent")
    output(graces, "echo saved >work")
    for each in (sandbox, graces):
        each.checkpoint()
        output(each, "echo unsaved >work")
    until(lambda: warm_nodes().count(LOST_NODE) == 5)  # the next claims get Pods on the lost node
    urlopen(os.environ["POWER_OFF_URL"], data=b"").close()
    until(lambda: LOST_NODE not in warm_nodes())

    with pytest.raises(NodeMountsError, match="NodeNotReady"):
        sandboxes.create_sandbox(POOL, user=ada.name, mounts=mounts)
    with pytest.raises(NodeMountsError, match="CommandInterrupted|NodeNotReady") as failure:
        sandbox.commands.run("true", timeout=5)
    with Client(**CLIENT_OPTIONS) as client:
        follow(failure, client)
        with pytest.warns(WorkspaceWarning, match="ChangesLost"):
            assert output(sandbox, "echo $(cat work ~/settings) $API_KEY") == f"saved saved {ada.key}"
        assert sandbox.changes_lost.keys() == {"app", "agent"}
        instance = sandbox.instance_id()
        follow(failure, client)  # a retry does not take the workspace from the next Pod
        assert sandbox.instance_id() == instance

    async def main():
        async with AsyncSandboxClient(**OPTIONS, **grace.call) as sandboxes, AsyncClient(**CLIENT_OPTIONS) as client:
            with pytest.raises(NodeMountsError, match="NodeNotReady") as failure:
                await sandboxes.create_sandbox(POOL)
            await follow(failure, client)
            continued = await sandboxes.create_sandbox(POOL)
            assert (await continued.commands.run("cat work")).stdout == "saved\n"
            await continued.terminate()  # it has kept its idle timeout, so it outlives this client

    with pytest.warns(WorkspaceWarning, match="ChangesLost"):
        asyncio.run(main())
        sandbox.terminate()
