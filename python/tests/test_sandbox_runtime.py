"""Threads share a sandbox, so one can connect to the next Pod before another has learned how its command ended."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any, cast

import grpc
import pytest
from cluster import Json
from k8s_agent_sandbox.models import ExecutionResult

from node_mounts import Claim, MountError
from node_mounts.sandboxes._failures import KILLED, TERMINATED
from node_mounts.sandboxes._runtime import Runtime

SUCCESS = ExecutionResult(exit_code=0)


class FakeSession:
    """A sandbox without mounts that never sleeps."""

    claim = Claim("claim", "namespace", "uid")
    sandbox_name = "sandbox"
    awake = nullcontext

    def __init__(self) -> None:
        self.pod_uid = "first"
        self.required: set[str] = set()
        self.entries: Json = {}

    def workdir(self) -> None:
        return None

    def needed_targets(self) -> set[str]:
        return self.required

    async def wake(self) -> None:
        pass

    async def name_takeover(self, error: BaseException) -> None:
        pass

    async def load(self, timeout: float) -> Any:
        return SimpleNamespace(object={"metadata": {}, "spec": {}, "status": {}})

    async def read_pod(self, timeout: float) -> Json:
        return {"metadata": {"uid": self.pod_uid}}


class EvictedRuntime(Runtime):
    """Replaces the Pod during the first command, runs another command there, and then ends the first with `outcome`."""

    def __init__(self, outcome: ExecutionResult | BaseException) -> None:
        self._fake_session = FakeSession()
        self._outcome = outcome
        super().__init__(SimpleNamespace(connection_config=None), cast(Any, self._fake_session), None)

    def _new_connector(self, sandbox_name: str, config: Any) -> Any:
        return SimpleNamespace(is_sandboxd=lambda: True, close=lambda: None)

    def _connector_with(self, token: str | None, pod: Json) -> Any:
        return self._new_connector("sandbox", None)

    def _executor(self) -> Any:
        return SimpleNamespace(run=self._execute)

    async def _execute(self, *_: Any, **__: Any) -> ExecutionResult:
        if self._fake_session.pod_uid == "second":
            return SUCCESS
        self._fake_session.pod_uid = "second"
        self.mark_disconnected()
        assert await self.run("true", 60, None, None, []) == SUCCESS
        if isinstance(self._outcome, BaseException):
            raise self._outcome
        return self._outcome


def sdk_error(code: grpc.StatusCode) -> RuntimeError:
    error = RuntimeError("the command has failed")
    error.__cause__ = grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata())
    return error


@pytest.mark.parametrize(
    "outcome",
    [
        pytest.param(ExecutionResult(exit_code=KILLED), id="SIGKILL"),
        pytest.param(ExecutionResult(exit_code=TERMINATED), id="SIGTERM"),
        pytest.param(ExecutionResult(exit_code=124, timed_out=True), id="command_timeout"),
        pytest.param(sdk_error(grpc.StatusCode.DEADLINE_EXCEEDED), id="timeout"),
        pytest.param(sdk_error(grpc.StatusCode.UNAVAILABLE), id="broken connection"),
        pytest.param(sdk_error(grpc.StatusCode.CANCELLED), id="connection closed by the other thread"),
        pytest.param(asyncio.CancelledError(), id="connection closed by another task"),
    ],
)
def test_a_command_reports_the_loss_of_its_own_pod(outcome: ExecutionResult | BaseException) -> None:
    with pytest.raises(MountError, match=r"CommandInterrupted.*its Pod was deleted or evicted"):
        asyncio.run(EvictedRuntime(outcome).run("sleep 1000", 60, 30, None, []))


class TerminatedRuntime(EvictedRuntime):
    """Is closed during the first command, which then ends with `outcome`."""

    async def _execute(self, *_: Any, **__: Any) -> ExecutionResult:
        await self.close()
        raise cast(BaseException, self._outcome)


@pytest.mark.parametrize("outcome", [sdk_error(grpc.StatusCode.CANCELLED), asyncio.CancelledError()])
def test_a_command_reports_that_its_own_program_has_terminated_the_sandbox(outcome: BaseException) -> None:
    with pytest.raises(MountError, match=r"CommandInterrupted.*this program has terminated the sandbox"):
        asyncio.run(TerminatedRuntime(outcome).run("sleep 1000", 60, None, None, []))


def test_a_cancelled_task_stays_cancelled_when_its_pod_is_lost() -> None:
    async def main() -> None:
        task = asyncio.current_task()
        assert task
        task.cancel()
        await EvictedRuntime(asyncio.CancelledError()).run("sleep 1000", 60, None, None, [])

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
