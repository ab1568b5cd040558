"""Gives the SDK's failures a reason, their cause and a remedy."""

import asyncio
import logging
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from http.client import responses
from typing import Any

import grpc
from k8s_agent_sandbox import exceptions as sdk

from .._api import Api, response_error
from .._bindings import Entries
from .._errors import (
    ApiError,
    CommandTimeoutError,
    NodeMountsError,
    api_error,
    mount_error,
    timeout_error,
    warn,
)
from .._pods import POLL_INTERVAL, Problem, is_node_not_ready, pod_problem, raise_problem, recent_loss
from .._reasons import REMEDIES
from .._scope import get_claim
from .._types import Claim, Json
from ._container import instance_of, sandboxd_status
from ._request import is_copy
from ._sdk import result_of
from ._session import Session

# How long an interrupted command waits for kubelet to report the cause.
REPORT_TIMEOUT = 5
# The exit statuses of a process that has received SIGKILL or SIGTERM.
KILLED, TERMINATED = 137, 143

log = logging.getLogger("node_mounts")


# These two are also instances of the class that the SDK raises, which its adapters may catch.
class _PoolNotFoundError(ApiError, sdk.SandboxWarmPoolNotFoundError):
    pass


class _TemplateNotFoundError(ApiError, sdk.SandboxTemplateNotFoundError):
    pass


@contextmanager
def with_reasons() -> Iterator[None]:
    """Translates the exceptions of a call of the SDK."""
    try:
        yield
    except sdk.SandboxWarmPoolNotFoundError as error:
        raise _PoolNotFoundError("PoolNotFound", str(error), REMEDIES["PoolNotFound"]) from None
    except sdk.SandboxTemplateNotFoundError as error:
        raise _TemplateNotFoundError("PoolNotFound", str(error), REMEDIES["PoolNotFound"]) from None
    except sdk.SandboxClaimFailedError as error:
        raise mount_error("PodFailed", str(error)) from error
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


async def until_ready(helper: Any, api: Api, claim: Json) -> None:
    """Runs the SDK's wait for a claim in short steps, and looks for a problem of its Pod between them."""
    name, namespace, uid = (claim["metadata"][key] for key in ("name", "namespace", "uid"))
    reference = Claim(name, namespace, uid)
    logged: Problem | None = None
    while True:
        seconds = max(1, min(2 * POLL_INTERVAL, math.ceil(api.deadline - time.monotonic())))
        arguments = name, namespace, seconds, claim["metadata"]["resourceVersion"]
        with with_reasons(), suppress(TimeoutError):
            try:
                await result_of(helper.wait_for_claim_ready(*arguments, expected_uid=uid, initial_claim=claim))
            except sdk.SandboxClaimFailedError:
                await raise_problem(api, reference, is_overdue=False)
                raise
            except (sdk.SandboxMetadataError, sdk.SandboxNotFoundError) as error:
                # Calls that share a claim time out together, and the first one releases it.
                if logged and time.monotonic() >= api.deadline:
                    raise logged.error(name) from error
                raise api_error("NotFound", str(error), "Another client has ended it. Repeat the call.") from error
            return
        is_overdue = time.monotonic() >= api.deadline
        problem = await raise_problem(api, reference, is_overdue=is_overdue)
        if is_overdue:
            raise timeout_error("PodNotReady", f"the SandboxClaim {name} is not ready")
        if problem and problem != logged:
            log.log(logging.INFO if problem.is_usual else logging.WARNING, "The sandbox %s waits: %s", name, problem)
            logged = problem
        claim = await get_claim(api, reference)


async def raise_if_pod_fails(session: Session, deadline: float) -> None:
    """Raises why a command cannot reach its Pod, if that lasts or the time is up."""
    pod = await session.read_pod(deadline - time.monotonic())
    if not pod or not (problem := pod_problem(pod)):
        return
    will_be_replaced = session.can_wake and pod["status"]["phase"] in ("Failed", "Succeeded")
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


def warn_of_lost_copies(entries: Entries) -> None:
    for target, entry in entries.items():
        if is_copy(entry) and "workspace" not in entry:
            problem = mount_error("ChangesLost", "the Pod was replaced, and this copy has ended with it", target)
            problem.remedy = "Repeat the work. Only a Workspace outlives its Pod."
            warn(problem)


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
