"""Gives the SDK's failures a reason, their cause and a remedy."""

import asyncio
import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from http.client import responses

import grpc
from k8s_agent_sandbox import exceptions as sdk

from .._api import response_error
from .._errors import (
    ApiError,
    CommandTimeoutError,
    NodeMountsError,
    mount_error,
)
from .._pods import POLL_INTERVAL, Problem, is_node_not_ready, pod_problem, recent_loss
from .._reasons import REMEDIES
from .._types import Json
from ._container import instance_of, sandboxd_status
from ._session import Session

# How long an interrupted command waits for kubelet to report the cause.
REPORT_TIMEOUT = 5
# The exit statuses of a process that has received SIGKILL or SIGTERM.
KILLED, TERMINATED = 137, 143

log = logging.getLogger("node_mounts")


@contextmanager
def with_reasons() -> Iterator[None]:
    """Translates the exceptions of a call of the SDK."""
    try:
        yield
    except sdk.SandboxRequestError as error:
        _name_refusal(error)
        raise
    except Exception as error:
        if (status := getattr(error, "status", None)) and (body := getattr(error, "body", None)):
            raise response_error(status, body) from error  # an ApiException of either Kubernetes client
        raise


def _name_refusal(error: sdk.SandboxRequestError) -> None:
    """The SDK reports even a refused token as a failure to communicate. Its adapters need the class and status_code."""
    if error.status_code in responses and error.response is not None:
        error.args = (f"{error.status_code} {responses[error.status_code]}: {error.response.url}",)


async def raise_if_pod_fails(session: Session, deadline: float) -> None:
    """Raises why a command cannot reach its Pod, if that lasts or the time is up."""
    pod = await session.read_pod(deadline - time.monotonic())
    if not pod or not (problem := pod_problem(pod)):
        return
    will_be_replaced = session.request.idle_timeout and pod["status"]["phase"] in ("Failed", "Succeeded")
    if (problem.is_lasting and not will_be_replaced) or time.monotonic() >= deadline:
        raise problem.error(pod["metadata"]["name"])


def is_closed_locally(error: RuntimeError | asyncio.CancelledError) -> bool:
    """Reports whether a gRPC call has failed because this process has closed its stream or its channel."""
    if isinstance(error, asyncio.CancelledError):  # grpc.aio raises the same error as a cancelled task
        task = asyncio.current_task()
        return task is not None and not task.cancelling()
    return isinstance(cause := error.__cause__, grpc.RpcError) and cause.code() == grpc.StatusCode.CANCELLED


async def interruption(session: Session, pod_uid: str, delay: float = 0) -> NodeMountsError:
    """Returns the error for a command that has lost its connection to this Pod, up to `delay` seconds ago."""
    message = f"the sandbox {session.claim.name} has lost its container or its connection during a command"
    with suppress(ApiError):  # the caller must learn in any case that the command may have run
        if loss := await _until_reported(session, pod_uid, delay):
            message += f": {loss}"
    return mount_error("CommandInterrupted", message)


async def _until_reported(session: Session, pod_uid: str, delay: float) -> Problem | None:
    deadline = time.monotonic() + REPORT_TIMEOUT
    while time.monotonic() < deadline:
        pod = await session.read_pod(0)
        if not pod or pod["metadata"]["uid"] != pod_uid:
            return Problem("its Pod was deleted or evicted", "its workspaces continue in the next Pod")
        if loss := recent_loss(pod, delay):
            return loss
        await session.transport.sleep(POLL_INTERVAL / 2)
    return None


async def raise_if_lost(session: Session, pod_before: Json, seconds: float) -> None:
    """Raises CommandInterrupted if a command has timed out after `seconds` because its container was lost.

    A lost node closes no connection, and neither does gVisor when it is killed for lack of memory. `pod_before` is the
    command's Pod at the time of connecting.
    """
    started = datetime.now(UTC) - timedelta(seconds=seconds)
    with suppress(ApiError):
        pod = await session.read_pod(0)
        is_terminating = "deletionTimestamp" in pod.get("metadata", {})
        if is_terminating or is_node_not_ready(pod) or has_lost_container(pod, pod_before, started):
            raise await interruption(session, pod_before["metadata"]["uid"], seconds)


def command_timeout_error(seconds: float, stdout: str = "", stderr: str = "") -> NodeMountsError:
    """The message omits the output, which may contain keys."""
    message = f"the command has timed out after {seconds:g} seconds"
    error = CommandTimeoutError("CommandTimeout", message, REMEDIES["CommandTimeout"])
    error.stdout, error.stderr = stdout, stderr
    return error


def has_lost_container(pod: Json, pod_before: Json, since: datetime) -> bool:
    """Reports whether the container in which a process started at `since` has ended. `pod` is empty if there is none.

    Both the container's ID and its times must show that, because `pod_before` can be outdated, and clocks can differ.
    """
    if not pod or pod["metadata"]["uid"] != pod_before["metadata"]["uid"]:
        return True
    if end_of_grace_period := pod["metadata"].get("deletionTimestamp"):  # a lost node never updates the status
        return datetime.fromisoformat(end_of_grace_period) < datetime.now(UTC)
    if instance_of(pod) and instance_of(pod) == instance_of(pod_before):
        return False
    status = sandboxd_status(pod)
    states = [*status.get("state", {}).values(), *status.get("lastState", {}).values()]
    changes = [state.get("finishedAt") or state.get("startedAt") for state in states]
    has_changed = any(datetime.fromisoformat(change) > since for change in changes if change)
    return has_changed or pod["status"]["phase"] in ("Failed", "Succeeded")


async def check_exit(session: Session, pod_uid: str, exit_code: int | None) -> None:
    """Raises CommandInterrupted if the end of its Pod has ended a command. sandboxd reports only the signal."""
    if exit_code not in (KILLED, TERMINATED):
        return
    with suppress(ApiError):  # the caller still gets the exit code
        metadata = (await session.read_pod(0)).get("metadata", {})
        if metadata.get("uid") != pod_uid or "deletionTimestamp" in metadata:
            raise await interruption(session, pod_uid)


def warn_if_killed(session: Session, exit_code: int) -> None:
    """Where the kernel kills one process for lack of memory, and not its container, Kubernetes records nothing."""
    if exit_code == KILLED:
        log.warning("A command in %s was killed. The usual cause is the pool's memory limit.", session.claim.name)
