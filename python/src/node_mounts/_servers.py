"""Keeps one MountBinding for each mount of each JupyterHub server, so that no mount's failure affects another."""

import hashlib
import json
import logging
import re
from collections.abc import Sequence
from dataclasses import dataclass

from ._api import BINDINGS, Api, owner_reference
from ._bindings import Binding
from ._errors import ApiError
from ._types import Json

MANAGER_LABEL = "app.kubernetes.io/managed-by"
MANAGER = "node-mounts-jupyterhub"
# Limits a reconcile, so that a large backlog does not delay the next revocation.
MAX_CREATES = 50


def folder_name(name: str) -> str:
    """Returns the folder for a group's or a user's name. Different names get different folders, even ignoring case."""
    if len(name) <= 63 and re.fullmatch(r"[a-z0-9]+([_-][a-z0-9]+)*", name):
        return name
    # No name that is kept as it is contains two dashes in a row.
    readable = "-".join(re.findall(r"[a-z0-9]+", name.lower()))[:40].rstrip("-") or "x"
    return f"{readable}--{hashlib.sha256(name.encode(errors='surrogatepass')).hexdigest()[:20]}"


@dataclass(frozen=True)
class Server:
    namespace: str
    pod: str
    # None while the hub does not know the Pod, as after its restart. The server then loses mounts, but gains none.
    uid: str | None
    user: str
    mounts: Sequence[Json]


class ServerMounts:
    """Makes no requests while nothing changes. Call `resync` to notice what others have changed."""

    def __init__(self, api: Api, policy: str, max_mounts: int, log: logging.Logger) -> None:
        self._api = api
        self._policy = policy
        self._max_mounts = max_mounts
        self._log = log
        self._objects: dict[str, dict[str, Json]] = {}  # by namespace and name
        self._stale: set[str] = set()  # namespaces to list again
        self._refused: set[str] = set()  # names that are not retried before the next resync
        self._warned: set[str] = set()

    def resync(self) -> None:
        self._stale = set(self._objects)
        self._refused.clear()
        self._warned.clear()

    async def reconcile(self, servers: Sequence[Server]) -> None:
        """Raises ApiError if the API server is unavailable. Call `resync` then: a write may have been applied."""
        by_namespace: dict[str, list[Server]] = {namespace: [] for namespace in self._objects}
        for server in servers:
            by_namespace.setdefault(server.namespace, []).append(server)
        to_create: list[tuple[Server, Json]] = []
        for namespace, group in by_namespace.items():
            if namespace in self._stale or namespace not in self._objects:
                await self._list(namespace)
            surplus, missing = self._compare(self._objects[namespace], group)
            for o in surplus:
                await self._delete(o)
            to_create += missing
        # After all revocations, which a failing creation must not delay.
        for server, mount in to_create[:MAX_CREATES]:
            await self._create(server, mount)

    async def _list(self, namespace: str) -> None:
        try:
            listed = await self._api.list(BINDINGS, namespace, f"{MANAGER_LABEL}={MANAGER}")
        except ApiError as error:
            self._report(error, namespace, f"list the mounts in {namespace}")
            self._objects.setdefault(namespace, {})
        else:
            # An ordinary user can set the label too, but must name an author.
            self._objects[namespace] = {o["metadata"]["name"]: o for o in listed if "author" not in o["spec"]}
            for o in self._objects[namespace].values():
                for status in Binding(o).with_state("Failed"):
                    subject = f"{status['target']} in {o['spec']['pods'].get('name')}"
                    self._warn(f"{subject}: {status['reason']}: {status.get('message', '')}")
        self._stale.discard(namespace)

    def _compare(
        self, objects: dict[str, Json], servers: Sequence[Server]
    ) -> tuple[list[Json], list[tuple[Server, Json]]]:
        """Returns the objects to delete, and the mounts to create."""
        by_pod: dict[str, list[Json]] = {}
        for o in objects.values():
            by_pod.setdefault(o["spec"]["pods"].get("name"), []).append(o)
        keep: set[str] = set()
        missing: list[tuple[Server, Json]] = []
        for server in servers:
            kept = [o for o in by_pod.get(server.pod, []) if self._is_desired(o["spec"], server)]
            keep.update(o["metadata"]["name"] for o in kept)
            present = [o["spec"]["mounts"][0] for o in kept]
            absent = [mount for mount in server.mounts if mount not in present]
            room = max(0, self._max_mounts - len(kept))
            if len(absent) > room:
                self._warn(f"{server.pod} lacks {len(absent) - room} mounts: set `include`, or raise `max_mounts`")
            if server.uid:
                missing += [
                    (server, mount) for mount in absent[:room] if self._name(server, mount) not in self._refused
                ]
        return [o for name, o in objects.items() if name not in keep and name not in self._refused], missing

    def _is_desired(self, spec: Json, server: Server) -> bool:
        return (
            (spec["policy"], spec.get("user")) == (self._policy, server.user)
            and server.uid in (None, spec["pods"].get("uid"))
            and any(spec.get("mounts") == [mount] for mount in server.mounts)
        )

    def _name(self, server: Server, mount: Json) -> str:
        identity = json.dumps([server.uid, server.user, self._policy, mount], sort_keys=True)
        return f"{server.pod[:40].replace('.', '-')}-{hashlib.sha256(identity.encode()).hexdigest()[:16]}"

    async def _create(self, server: Server, mount: Json) -> None:
        name = self._name(server, mount)
        pod = {"name": server.pod, "uid": server.uid}
        metadata = {
            "namespace": server.namespace,
            "name": name,
            "labels": {MANAGER_LABEL: MANAGER},
            "ownerReferences": [owner_reference("v1", "Pod", pod)],
        }
        spec = {"policy": self._policy, "user": server.user, "pods": pod, "mounts": [mount]}
        try:
            self._objects[server.namespace][name] = await self._api.create(BINDINGS, metadata, spec)
        except ApiError as error:
            self._report(error, name, f"mount {mount['target']} into {server.pod}")
            if error.reason == "AlreadyExists":
                self._stale.add(server.namespace)
        else:
            self._log.info("Node Mounts: granted %s to %s", mount["target"], server.pod)

    async def _delete(self, o: Json) -> None:
        namespace, name = o["metadata"]["namespace"], o["metadata"]["name"]
        try:
            await self._api.delete(BINDINGS, o)
        except ApiError as error:
            self._report(error, name, f"delete the MountBinding {name}")
        else:
            del self._objects[namespace][name]
            self._log.info("Node Mounts: deleted the MountBinding %s", name)

    def _report(self, error: ApiError, name: str, action: str) -> None:
        if error.transient:
            raise error
        self._refused.add(name)
        self._warn(f"cannot {action}: {error}")

    def _warn(self, message: str) -> None:
        if message not in self._warned:
            self._warned.add(message)
            self._log.warning("Node Mounts: %s", message)
