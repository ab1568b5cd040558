"""Finds out why a Pod does not run.

internal/k8s/podinfo/problem.go writes the same causes into MountBindings. Both pass its testdata/problems.yaml.
"""

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from ._api import Api, find_condition, unless_not_found
from ._errors import ApiError, MountError, NodeMountsError, WaitTimeoutError
from ._reasons import Reason
from ._scope import get_claim, read_pod
from ._types import Claim, Json, Pod

# How often a call that waits for a Pod reads it. A service may get Pods, but not watch them.
POLL_INTERVAL = 1
MAX_QUOTE = 500
# A container that has restarted so often, and whose last run was so short, is taken to fail at every start.
CRASH_LOOP_RESTARTS = 2
SHORT_RUN = timedelta(seconds=10)
# An exit within this time explains a broken connection.
RECENT = timedelta(seconds=15)
# How long agent-sandbox's controller may take to report on a new claim.
CLAIM_REPORT_TIMEOUT = timedelta(seconds=10)

# runsc reports this if kubelet restarts a container before it notices that the whole sandbox was killed.
_GVISOR_HAS_EXITED = "cannot load sandbox"
_STARTING_REASONS = re.compile("AdoptionConflict|Sandbox(CreatePending|Missing|NotReady)|Dependencies(Not)?Ready")
_PULL_REASONS = re.compile("Image|RegistryUnavailable|SignatureValidationFailed")
_PULL_BACKOFF = re.compile(r'^Back-off pulling image "[^"]*": \w+: ')
# Other failures of a pull, such as a rate limit, clear by themselves.
_LASTING_PULL_ERRORS = re.compile("(?i)InvalidImageName|NeverPull|not ?found|unknown:|denied|unauthorized|forbidden")
_LAUNCHER_ERROR = re.compile(r"^error: (.*)(?:\nhint: (.*))?\n?\Z", re.MULTILINE)


@dataclass(frozen=True)
class Problem:
    cause: str
    remedy: str
    is_lasting: bool = False  # whether waiting is futile
    is_usual: bool = False  # whether every Pod passes through this state while it starts
    reason: Reason = "PodFailed"  # of the error, if the problem lasts

    def error(self, name: str) -> NodeMountsError:
        """Returns the error for the Pod or the claim with this name. Unless the problem lasts, it is a timeout."""
        remedy = f"{self.remedy[0].upper()}{self.remedy[1:]}."
        if self.is_usual:
            remedy = f"The Pod may still be starting: pass a longer timeout=. {remedy}"
        if self.is_lasting:
            return MountError(self.reason, f"{name}: {self.cause}", remedy)
        return WaitTimeoutError("PodNotReady", f"timed out: {name}: {self.cause}", remedy)

    def __str__(self) -> str:
        return f"{self.cause}; {self.remedy}"


async def find_problem(api: Api, of: Pod | Claim) -> tuple[str | None, Problem | None]:
    """Returns the name of the Pod, if there is one, and its problem."""
    if isinstance(of, Pod):
        return of.name, pod_problem(await read_pod(api, of))
    with unless_not_found():
        pod = await read_pod(api, of)
        return pod["metadata"]["name"], pod_problem(pod)
    return None, _claim_problem(await get_claim(api, of))


async def raise_problem(api: Api, of: Pod | Claim, *, is_overdue: bool) -> Problem | None:
    """Raises a problem that lasts or, once the call's time is up, any problem. Otherwise it returns the problem."""
    try:
        pod, problem = await find_problem(api, of)
    except ApiError:  # the call itself may need no right to read the Sandbox, and reports its own failures
        return None
    if problem and (problem.is_lasting or is_overdue):
        raise problem.error(pod or of.name)
    return problem


def _claim_problem(claim: Json) -> Problem:
    """Explains why a claim has no Pod. The CLI has the same remedies: both pass internal/cli/testdata/claims.yaml."""
    ready: Json = next((c for c in claim.get("status", {}).get("conditions", ()) if c["type"] == "Ready"), {})
    message = ready.get("message", "agent-sandbox has not reported on it")
    cause = f"the sandbox has no Pod ({_quote(message.removeprefix('Error seen: '))})"
    if "exceeded quota" in message:
        return Problem(cause, "suspend other sandboxes, or raise the namespace's ResourceQuota")
    if re.search("violates PodSecurity|failed quota|pod rejected|denied (the )?request|usage per", message):
        return Problem(cause, "correct the pool's template", is_lasting=True)
    if not ready and not _is_after(claim["metadata"]["creationTimestamp"], datetime.now(UTC) - CLAIM_REPORT_TIMEOUT):
        return Problem(cause, "check that agent-sandbox's controller runs")
    if not ready or _STARTING_REASONS.fullmatch(ready.get("reason", "")):
        remedy = "the pool may have had no warm Pod, so wait for a new one, or raise the pool's replicas"
        return Problem(cause, remedy, is_usual=True)
    return Problem(cause, "remove that cause, or check the sandbox's pool and its template")


def pod_problem(pod: Json) -> Problem | None:
    status = pod.get("status", {})
    if status.get("phase") == "Failed" and "reason" in status:
        cause = _quote(f"{status['reason']}: {status.get('message', '')}")
        return Problem(f"kubelet has ended the Pod ({cause})", "check its resources and its node", is_lasting=True)
    if is_node_not_ready(pod):
        remedy = "wait for that node, or take the Pod's workspaces over if it is lost"
        return Problem("the Pod's node is not ready", remedy, is_lasting=True, reason="NodeNotReady")
    if "deletionTimestamp" in pod["metadata"]:
        cause = _quote(find_condition(pod, "DisruptionTarget", "True").get("message", "no cause is recorded"))
        return Problem(f"the Pod is being deleted ({cause})", "continue in the Pod that replaces it")
    if status.get("phase") == "Succeeded":  # if evicted containers exit with status 0, only an Event records that
        remedy = "`kubectl describe pod` shows whether kubelet has evicted it"
        return Problem("the Pod has ended (Succeeded)", remedy, is_lasting=True)
    if (scheduled := find_condition(pod, "PodScheduled", "False")).get("reason") == "Unschedulable":
        cause = _quote(scheduled.get("message", "").partition(". ")[0])  # the rest is about preemption
        return Problem(f"no node fits the Pod ({cause})", "add a node, or change the Pod's requests or selectors")
    for container in status.get("initContainerStatuses", []) + status.get("containerStatuses", []):
        if problem := _container_problem(pod, container):
            return problem
    events = "`kubectl describe pod` shows its events"
    if find_condition(pod, "PodReadyToStartContainers", "False"):
        remedy = f"check that its ConfigMaps and Secrets exist: {events}"
        return Problem("kubelet has not set up the Pod's volumes and network", remedy, is_usual=True)
    if unready := find_condition(pod, "Ready", "False"):
        cause = _quote(unready.get("message", "its node does not respond"))
        return Problem(f"the Pod is not ready ({cause})", events, is_usual=True)
    return None


def is_node_not_ready(pod: Json) -> bool:
    """Kubernetes' node controller changes only Ready. kubelet would change ContainersReady too, or name a gate."""
    unready = find_condition(pod, "Ready", "False")
    is_marked = bool(unready) and unready.get("reason") != "ReadinessGatesNotReady"
    has_ended = pod.get("status", {}).get("phase") in ("Failed", "Succeeded")
    return is_marked and not has_ended and bool(find_condition(pod, "ContainersReady", "True"))


def recent_loss(pod: Json, delay: float = 0) -> Problem | None:
    """Returns what has ended a Pod's processes, even if they run again. The caller may be `delay` seconds late."""
    earliest = datetime.now(UTC) - RECENT - timedelta(seconds=delay)
    containers = pod["status"].get("containerStatuses", [])
    for container in containers:
        # The container has run before, so its program exists. runsc has several messages for a sandbox that is gone.
        end = _last_exit(container)
        if end.get("reason") == "StartError" and _is_after(end.get("finishedAt"), earliest):
            cause = f"the container {container['name']} has ended, and its restart has failed (StartError)"
            return Problem(cause, "under gVisor, the usual cause is the Pod's memory limit")
    if (problem := pod_problem(pod)) and not problem.is_usual:
        return problem
    for container in containers:
        end = _last_exit(container)
        if _is_after(end.get("finishedAt"), earliest):
            return _exit_problem(pod, container, end)
        # lastState is empty if kubelet's garbage collector has removed the previous container during the restart.
        lacks_last_state = container.get("restartCount", 0) > 0 and not end
        started = container["state"].get("running", {}).get("startedAt")
        if lacks_last_state and _is_after(started, earliest):
            return Problem(f"the container {container['name']} has restarted", "check its memory limit and its probes")
    return None


def _last_exit(container: Json) -> Json:
    """Returns the latest `terminated` in a container's status, or an empty dict."""
    end: Json = container["state"].get("terminated") or container.get("lastState", {}).get("terminated", {})
    return end


def _is_after(timestamp: str | None, earliest: datetime) -> bool:
    return timestamp is not None and datetime.fromisoformat(timestamp) > earliest


def _container_problem(pod: Json, container: Json) -> Problem | None:
    state = container.get("state", {})
    reason = state.get("waiting", {}).get("reason", "")
    message = state.get("waiting", {}).get("message", "")
    last_exit = container.get("lastState", {}).get("terminated")
    subject = f"the container {container['name']}"
    if last_exit and reason in ("CrashLoopBackOff", "RunContainerError"):
        return _exit_problem(pod, container, last_exit)
    if state.get("terminated", {}).get("exitCode"):
        return _exit_problem(pod, container, state["terminated"])
    if reason in ("", "ContainerCreating", "PodInitializing"):
        return None
    if _PULL_REASONS.search(reason):
        cause = f"{subject} cannot pull its image ({_quote(_PULL_BACKOFF.sub('', message))})"
        is_lasting = bool(_LASTING_PULL_ERRORS.search(f"{reason} {message}"))
        return Problem(cause, "check the image's name and the Pod's imagePullSecrets", is_lasting)
    is_from_kubelet = reason == "CreateContainerConfigError"  # a container runtime's message can quote the environment
    cause = f"{subject} cannot be created ({_quote(message if is_from_kubelet else reason)})"
    is_lasting = is_from_kubelet and "timed out" not in message
    return Problem(cause, "correct the Pod's spec, or create what it refers to", is_lasting)


def _exit_problem(pod: Json, container: Json, end: Json) -> Problem:
    """Describes one exit of a container. `container` is its status."""
    subject = f"the container {container['name']}"
    keeps_failing = container.get("restartCount", 0) >= CRASH_LOOP_RESTARTS
    if end.get("reason") == "StartError" and _GVISOR_HAS_EXITED in end.get("message", ""):
        return Problem(f"{subject} has lost its gVisor sandbox", "the usual cause is the Pod's memory limit")
    if end.get("reason") == "StartError":
        remedy = "check that its image contains that program"
        return Problem(f"{subject} cannot run its command (StartError)", remedy, keeps_failing)
    if end.get("reason") == "OOMKilled":  # usually by a command, so the next start succeeds
        return Problem(f"{subject} has run out of memory (OOMKilled)", "use less, or raise its memory limit")
    cause = f"{subject} has exited with status {end['exitCode']}"
    remedy = "`kubectl logs` shows why"
    # Any other termination message can contain a secret.
    if _runs_launcher(pod, container["name"]) and (error := _LAUNCHER_ERROR.search(end.get("message", ""))):
        cause += f" ({_quote(error[1])})"
        remedy = _quote(error[2] or "") or remedy
    return Problem(cause, remedy, keeps_failing and _was_short(end))


def _was_short(end: Json) -> bool:
    start, finish = end.get("startedAt"), end.get("finishedAt")
    return bool(start and finish and datetime.fromisoformat(finish) - datetime.fromisoformat(start) < SHORT_RUN)


def _runs_launcher(pod: Json, name: str) -> bool:
    """Reports whether a container runs node-mounts-sandbox, and nothing but sandboxd shares its log."""
    for container in pod["spec"].get("initContainers", []) + pod["spec"]["containers"]:
        if container["name"] == name:
            return "node-mounts-sandbox runtime " in " ".join(container.get("command", []) + container.get("args", []))
    return False


def _quote(text: str) -> str:
    """Returns one short, printable line. The cause of a wrapped error is at its end."""
    line = " ".join("".join(c if c.isprintable() else " " for c in text).split()).strip(".,; ")
    return line if len(line) <= MAX_QUOTE else f"{line[: MAX_QUOTE // 2]}…{line[-MAX_QUOTE // 2 :]}"
