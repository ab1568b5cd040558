"""Pydantic AI's own conformance suite, and the example of docs/guides/frameworks.md with a scripted model."""

import pytest
from frameworks import MOUNTS, read_and_end, turn_of_the_page
from lab import OPTIONS, POOL, User
from node_mounts.pydantic_ai import NodeMountsBackend
from node_mounts.sandboxes import AsyncSandboxClient
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.workspaces import WorkspaceOutputLimitError
from pydantic_ai.workspaces.conformance import WorkspaceBackendSuite


class TestConformance(WorkspaceBackendSuite):
    @pytest.fixture(autouse=True)
    def no_claim_is_left(self):
        """These tests share a sandbox."""

    @pytest.fixture(scope="class")
    async def sandboxes(self):
        async with AsyncSandboxClient(**OPTIONS) as sandboxes:
            yield sandboxes

    @pytest.fixture(scope="class")
    async def shared(self, sandboxes):
        return await sandboxes.create_sandbox(POOL, user=User().name, mounts=MOUNTS)

    @pytest.fixture
    def backend(self, shared):
        return NodeMountsBackend(shared)

    @pytest.fixture
    def by_ref(self, shared):
        return {NodeMountsBackend(shared).ref: shared}

    @pytest.fixture
    def attach_backend(self, by_ref):
        return lambda ref: NodeMountsBackend(by_ref[ref])

    @pytest.fixture
    async def destructive_backend(self, sandboxes, by_ref):
        sandbox = await sandboxes.create_sandbox(POOL, user=User().name, mounts=MOUNTS)
        by_ref[NodeMountsBackend(sandbox).ref] = sandbox
        return lambda: NodeMountsBackend(sandbox)

    @pytest.fixture
    def destroy_environment(self, by_ref):
        return lambda backend: by_ref[backend.ref].terminate()

    async def test_a_long_output_is_an_error(self, backend):
        with pytest.raises(WorkspaceOutputLimitError):
            await backend.run("seq 1000000", shell=True)


@pytest.mark.anyio
async def test_the_page_works(ada):
    def respond(messages, _):
        if len(messages) == 1:
            return ModelResponse([ToolCallPart("shell", {"command": "echo done | tee plan"})])
        return ModelResponse([TextPart(messages[-1].parts[0].content)])

    assert await turn_of_the_page("pydantic_ai", FunctionModel(respond))(ada.name, "Make a plan.") == "done\n"
    assert read_and_end(ada, "plan") == b"done\n"
