"""Runs examples/service in this process. service_test.go runs its Deployment."""

import asyncio
import functools
import runpy
from pathlib import Path

import httpx
import node_mounts.sandboxes
from lab import CONNECTION
from service import body_of

APP = Path(__file__).parents[4] / "examples/service/app.py"


async def converse(app, user):
    client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost")

    async def call(method, path, user=user, **body):
        url = httpx.URL(f"/conversations{path}").copy_add_param("user", user)
        return body_of(await client.request(method, url, json=body))

    async with app.router.lifespan_context(app), client:
        name = await call("POST", "")
        *_, start = await call("GET", f"/{name}/checkpoints")
        turn = await call("POST", f"/{name}/turns", command="echo one | tee plan\n# " + "ü" * 200)
        assert turn["output"] == "one\n"
        undone = await call("POST", f"/{name}/undo", checkpoint=start["number"])
        diff = await call("GET", f"/{name}/diff?since={turn['checkpoint']}&checkpoint={undone['checkpoint']}")
        assert diff["patch"].endswith("\n-one\n")
        assert (await call("GET", f"/{name}/checkpoints", user="eve"))["reason"] == "WorkspaceNotFound"

        await call("DELETE", f"/{name}")
        assert (await call("POST", f"/{name}/turns", command="true"))["reason"] == "WorkspaceNotFound"


def test_the_example_service_undoes_a_turn_and_deletes_the_conversation(ada, monkeypatch):
    as_in_a_pod = functools.partial(node_mounts.sandboxes.AsyncSandboxClient, CONNECTION)
    monkeypatch.setattr(node_mounts.sandboxes, "AsyncSandboxClient", as_in_a_pod)
    monkeypatch.syspath_prepend(APP.parent)
    asyncio.run(converse(runpy.run_path(str(APP))["app"], ada.name))
    assert ada.workspaces() == set()
