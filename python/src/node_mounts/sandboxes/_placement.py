"""Steers a new claim to the node that has its workspace's files.

docs/design/tenancy.md#conversations has the design.
"""

import logging
import secrets
import time
from collections import deque
from collections.abc import Sequence

from .._api import POOLS, SANDBOXES, TEMPLATES, WORKSPACES, Api, find_condition, unless_not_found
from .._bindings import template_of
from .._errors import ApiError, NodeMountsError
from .._mounts import with_object_names
from .._object_names import Names
from .._types import Json
from ._request import STARTING_LABEL, Request

# A new claim gets the warm Sandbox that this names, or else any other. agent-sandbox does not promise that.
SANDBOX_ANNOTATION = "agents.x-k8s.io/sandbox-name"
# These record the name and the content of the template from which a warm Sandbox was made.
TEMPLATE_ANNOTATION = "agents.x-k8s.io/sandbox-template-ref"
HASH_LABEL = "agents.x-k8s.io/sandbox-template-hash"
# The node to which a claim was steered because of its files.
NODE_ANNOTATION = "mounts.datalayer.io/preferred-node"
# The reasons of the failures that another node may not have. InProgress is a timeout, as if the node's agent hangs.
NODE_REASONS = (
    "NoSpace",
    "MountFailed",
    "TooManyMounts",
    "VolumeRefused",
    "HolderFailed",
    "StoreUnavailable",
    "InProgress",
)
# For how many seconds after such a failure a sandbox avoids the node.
AVOID_TIMEOUT = 600
# These announce evictions on a node that is not cordoned.
DRAIN_TAINTS = ("ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted", "node.kubernetes.io/disk-pressure")

log = logging.getLogger("node_mounts")


class Placement:
    """Chooses the warm Sandboxes for one client, whose threads share it."""

    def __init__(self) -> None:
        # A Sandbox looks warm until agent-sandbox has seen its claim, and the forks of one call come faster.
        self._named: deque[str] = deque(maxlen=256)
        self._avoided_until: dict[tuple[str, str], float] = {}  # by claim and node; replaced, and never changed

    async def annotations(self, api: Api, request: Request, names: Names) -> dict[str, str]:
        """Returns the hint for a new claim, which is empty if there is no choice to make or a request fails."""
        # agent-sandbox starts a new Pod for these options, but would ignore them for a Sandbox that the claim names.
        if "env" in request.spec or "volumeClaimTemplates" in request.spec:
            return {}
        try:
            node = await _last_node(api, request, names)
            return await self._choose(api, request, node) if node else {}
        except ApiError as error:
            log.info("The sandbox %s may start on a node that lacks its files: %s", request.name, error.message)
            return {}

    async def _choose(self, api: Api, request: Request, node: str) -> dict[str, str]:
        warm = await _warm_sandboxes(api, request.namespace, request.spec["warmPoolRef"]["name"])
        free = [name for name in warm if name not in self._named]
        here = [name for name in free if warm[name] == node]
        if not here:
            return {}
        has_failed = self._avoided_until.get((request.name, node), 0) > time.monotonic()
        # The choice is random, so that replicas seldom name the same Sandbox.
        if not has_failed and await _is_usable(api, node):
            return {SANDBOX_ANNOTATION: secrets.choice(here), NODE_ANNOTATION: node}
        # Without a hint, agent-sandbox could choose that node too.
        if elsewhere := [name for name in free if warm[name] != node]:
            other = secrets.choice(elsewhere)
            return {SANDBOX_ANNOTATION: other} if await _is_usable(api, warm[other]) else {}
        return {}

    def note_created(self, claim: Json) -> None:
        if name := claim["metadata"].get("annotations", {}).get(SANDBOX_ANNOTATION):
            self._named.append(name)

    def note_failure(self, claim: Json, error: Exception) -> bool:
        """Reports whether a claim may have failed to start because of its hint, which the next claim then lacks."""
        metadata = claim["metadata"]
        node = metadata.get("annotations", {}).get(NODE_ANNOTATION)
        may_be_of_node = isinstance(error, NodeMountsError) and error.reason in NODE_REASONS
        if not node or not may_be_of_node or STARTING_LABEL not in metadata.get("labels", {}):
            return False
        log.info("The sandbox %s avoids the node %s: %s", metadata["name"], node, error)
        now = time.monotonic()
        current = {key: until for key, until in self._avoided_until.items() if until > now}
        self._avoided_until = current | {(metadata["name"], node): now + AVOID_TIMEOUT}
        return True


async def _last_node(api: Api, request: Request, names: Names) -> str | None:
    """Returns the node of the workdir, or else of another workspace. For a new fork, it is the parent's."""
    for mount in sorted(request.mounts, key=lambda mount: mount.target != request.workdir):
        entry = with_object_names(mount, names).to_dict()
        if "workspace" not in entry:
            continue
        is_new = mount.target == request.workdir and request.new_workspace
        own = None if is_new else entry["workspace"].get("name")
        for name in filter(None, (own, template_of(entry).get("fork", {}).get("workspace"))):
            with unless_not_found():
                if node := (await api.get(WORKSPACES, request.namespace, name))["status"].get("lastNodeName"):
                    return str(node)
    return None


async def _warm_sandboxes(api: Api, namespace: str, pool_name: str) -> dict[str, str]:
    """Returns the nodes, by Sandbox. agent-sandbox does not check that a named Sandbox is ready and current."""
    pool = await api.get(POOLS, namespace, pool_name)
    if not (selector := pool.get("status", {}).get("selector")):
        return {}
    warm = await api.list_cached(SANDBOXES, namespace, selector)
    if warm and pool["spec"].get("updateStrategy", {}).get("type") == "Recreate":
        warm = _current(warm, await api.get(TEMPLATES, namespace, pool["spec"]["sandboxTemplateRef"]["name"]))
    return {o["metadata"]["name"]: o["status"]["nodeName"] for o in warm if _is_ready(o)}


def _is_ready(sandbox: Json) -> bool:
    is_running = bool(find_condition(sandbox, "Ready", "True")) and "nodeName" in sandbox["status"]
    return is_running and "deletionTimestamp" not in sandbox["metadata"]


def _current(sandboxes: Sequence[Json], template: Json) -> list[Json]:
    """Returns the Sandboxes that were created after the template's last change, and those with the same hash.

    Their specs differ from the template's by defaults, and only Go's JSON encoding reproduces the hash.
    """
    metadata = template["metadata"]
    writes = [entry for entry in metadata.get("managedFields", ()) if "f:spec" in entry.get("fieldsV1", {})]
    changed_at = max((entry.get("time", "") for entry in writes), default=metadata["creationTimestamp"])

    def is_newer(o: Json) -> bool:
        made_from = o["metadata"].get("annotations", {}).get(TEMPLATE_ANNOTATION)
        return bool(made_from == metadata["name"] and o["metadata"]["creationTimestamp"] >= changed_at)

    hashes = {o["metadata"]["labels"].get(HASH_LABEL) for o in sandboxes if is_newer(o)} - {None}
    return [o for o in sandboxes if o["metadata"]["labels"].get(HASH_LABEL) in hashes]


async def _is_usable(api: Api, name: str) -> bool:
    """Reports whether a node is ready and is not being drained, or the account may not find that out."""
    try:
        node = await api.request("CoreV1Api", "read_node", name)
    except ApiError as error:
        return error.reason != "NotFound"
    is_tainted = any(taint["key"] in DRAIN_TAINTS for taint in node["spec"].get("taints", ()))
    return bool(find_condition(node, "Ready", "True")) and not is_tainted and not node["spec"].get("unschedulable")
