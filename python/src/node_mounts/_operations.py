"""What Client and AsyncClient do."""

import secrets
import time
from collections.abc import Sequence
from datetime import timedelta

from ._api import CLAIMS, POD_MOUNTS, SANDBOXES, SNAPSHOTS, Api, Resource, Transport, owner_reference, ready_condition
from ._codes import TRANSIENT
from ._errors import ApiError, MountError, NodeMountsError, api_error, mount_error
from ._types import Claim, Destination, Json, Mount, Pod, Snapshot

# Marks the object of one call, so that the call recognizes it even if the response to its creation was lost.
CALL_ANNOTATION = "mounts.datalayer.io/call"
CLEANUP_ATTEMPTS = 3


class Operations:
    def __init__(self, transport: Transport, policy: str) -> None:
        self._api = Api(transport)
        self._policy = policy

    async def mount(self, into: Destination, mounts: Sequence[Mount], user: str | None, timeout: float) -> str:
        """Always creates a new object: editing or replacing one could discard the changes in its cow mounts."""
        deadline = time.monotonic() + timeout
        into = _reference(into)
        access = await self._access(into.namespace, user)
        if isinstance(into, Claim) and "author" not in access:
            claim = await self._api.get(CLAIMS, into.namespace, into.name)
            pods, owner = (
                {"sandboxClaim": into.name},
                owner_reference(CLAIMS.api_version, CLAIMS.kind, claim["metadata"]),
            )
        else:
            pod = await self._pod(into)
            pods, owner = {"name": pod["name"], "uid": pod["uid"]}, owner_reference("v1", "Pod", pod)
        metadata = {"namespace": into.namespace, "name": _new_name(into.name), "ownerReferences": [owner]}
        spec = access | {"pods": pods, "mounts": [mount.to_dict() for mount in mounts]}
        return str((await self._create_ready(POD_MOUNTS, metadata, spec, deadline))["metadata"]["name"])

    async def unmount(self, name: str, namespace: str, timeout: float) -> None:
        deadline = time.monotonic() + timeout
        try:
            o = await self._api.get(POD_MOUNTS, namespace, name)
            # A deleted object has no status. One that selects no Pod reports until the unmounts are confirmed.
            # It keeps the Pod's name, because an author may name no other.
            no_pod = {
                "name": o["spec"]["pods"].get("name", name),
                "uid": "none",
                "sandboxClaim": None,
                "selector": None,
            }
            o = await self._api.merge(POD_MOUNTS, o, {"pods": no_pod})
            await self._api.wait(POD_MOUNTS, o, _is_unmounted, deadline)
        except ApiError as error:
            if error.code != "NotFound":  # deleted with its owner
                raise
        finally:
            await self._api.transport.finish(self._delete(POD_MOUNTS, name, namespace))

    async def snapshot(
        self, of: Destination, target: str, name: str | None, ttl: timedelta | None, user: str | None, timeout: float
    ) -> Snapshot:
        deadline = time.monotonic() + timeout
        of = _reference(of)
        pod = await self._pod(of)
        spec = await self._access(of.namespace, user) | {"pod": pod["name"], "podUID": pod["uid"], "target": target}
        if ttl is not None:
            spec["ttl"] = f"{ttl.total_seconds():f}s"
        metadata = {"namespace": of.namespace, "name": name or _new_name(of.name)}
        o = await self._create_ready(SNAPSHOTS, metadata, spec, deadline)
        return Snapshot(o["metadata"]["name"], of.namespace, target, o["status"].get("totalBytes", 0))

    async def fork(
        self,
        snapshot: Snapshot | str,
        into: Destination,
        target: str | None,
        size: str | None,
        secret: str | None,
        user: str | None,
        timeout: float,
    ) -> str:
        deadline = time.monotonic() + timeout
        if isinstance(snapshot, Snapshot):
            if snapshot.namespace != into.namespace:
                raise ValueError(f"the snapshot {snapshot.name} can only be forked in {snapshot.namespace}")
            snapshot = snapshot.name
        o = await self._api.get(SNAPSHOTS, into.namespace, snapshot)
        if not _is_ready(ready_condition(o)):
            o = await self._api.wait(SNAPSHOTS, o, _is_ready, deadline)
        base = o["status"]["base"]
        mount = Mount(
            target or o["spec"]["target"],
            kind=base["kind"],
            source=base.get("source"),
            revision=base.get("revision"),
            mode="cow",
            size=size,
            secret=secret,
            snapshot=snapshot,
        )
        return await self.mount(into, [mount], user, deadline - time.monotonic())

    async def delete_snapshot(self, name: str, namespace: str) -> None:
        await self._delete(SNAPSHOTS, name, namespace)

    async def _delete(self, resource: Resource, name: str, namespace: str) -> None:
        try:
            await self._api.delete(resource, await self._api.get(resource, namespace, name))
        except ApiError as error:
            if error.code != "NotFound":
                raise

    async def _access(self, namespace: str, user: str | None) -> Json:
        """Returns the fields of a spec that say in whose name it is written."""
        access: Json = {"policy": self._policy}
        if user is not None:
            return access | {"user": user}
        request = self._api.transport.request
        attributes = {"group": POD_MOUNTS.group, "resource": "mountpolicies", "name": self._policy}
        question = {"spec": {"resourceAttributes": attributes | {"namespace": namespace, "verb": "delegate"}}}
        if (await request("AuthorizationV1Api", "create_self_subject_access_review", question))["status"]["allowed"]:
            return access
        review = await request("AuthenticationV1Api", "create_self_subject_review", {"kind": "SelfSubjectReview"})
        me = review["status"]["userInfo"]
        return access | {"author": {"name": me["username"], "groups": me.get("groups", [])}}

    async def _pod(self, of: Pod | Claim) -> Json:
        """Returns the metadata of the Pod."""
        request = self._api.transport.request
        if isinstance(of, Pod):
            return dict((await request("CoreV1Api", "read_namespaced_pod", of.name, of.namespace))["metadata"])
        claim = await self._api.get(CLAIMS, of.namespace, of.name)
        name = claim.get("status", {}).get("sandbox", {}).get("name")
        if not name:
            raise api_error("NotFound", f"the SandboxClaim {of.name} has no sandbox yet: wait until it is ready")
        sandbox = (await self._api.get(SANDBOXES, of.namespace, name))["metadata"]
        name = sandbox.get("annotations", {}).get("agents.x-k8s.io/pod-name") or name
        pod = await self._pod(Pod(name, of.namespace))
        # A name alone may be stale or forged, and lead to another user's Pod.
        if not (_owns(claim["metadata"], sandbox) and _owns(sandbox, pod)):
            raise api_error("NotFound", f"the Pod {name} does not belong to the SandboxClaim {of.name}")
        return pod

    async def _create_ready(self, resource: Resource, metadata: Json, spec: Json, deadline: float) -> Json:
        """Creates an object and waits until it is ready. After a failure or a cancellation, it deletes it.

        A snapshot is deleted only if it has failed: it may be stored already, and be the only copy.
        """
        metadata = metadata | {"annotations": {CALL_ANNOTATION: secrets.token_hex(8)}}
        o = None
        try:
            # If the request were abandoned, it could arrive after the cleanup.
            o = await self._api.transport.finish(self._api.create(resource, metadata, spec))
            return await self._api.wait(resource, o, _is_ready, deadline)
        except BaseException as error:
            refused = o is None and isinstance(error, ApiError) and not error.transient
            keep = resource is SNAPSHOTS and not isinstance(error, MountError)
            if not refused and (keep or not await self._api.transport.finish(self._discard(resource, metadata))):
                error.add_note(f"The {resource.kind} {metadata['namespace']}/{metadata['name']} may remain: delete it.")
            raise

    async def _discard(self, resource: Resource, metadata: Json) -> bool:
        """Deletes the object if this call created it, and reports whether none remains."""
        for attempt in range(CLEANUP_ATTEMPTS):
            await self._api.transport.sleep(attempt)
            try:
                o = await self._api.get(resource, metadata["namespace"], metadata["name"])
                if metadata["annotations"].items() <= o["metadata"].get("annotations", {}).items():
                    await self._api.delete(resource, o)
                return True
            except ApiError as error:
                if not error.transient:
                    return error.code == "NotFound"
        return False


def note_failed_unmount(original: BaseException | None, error: NodeMountsError) -> None:
    """Raises the error of leaving a `with` block, unless that would hide the block's own exception."""
    if original is None:
        raise error
    original.add_note(f"The unmount failed too: {error}")


def _reference(destination: Destination) -> Pod | Claim:
    if isinstance(destination, Pod | Claim):
        return destination
    if not destination.claim_name:
        raise ValueError("the sandbox has been terminated: create another one")
    return Claim(destination.claim_name, destination.namespace)


def _owns(owner: Json, metadata: Json) -> bool:
    return any(reference["uid"] == owner["uid"] for reference in metadata.get("ownerReferences") or ())


def _new_name(prefix: str) -> str:
    # Not generateName: the cleanup needs the name even if the response is lost.
    return f"{prefix[:40].replace('.', '-')}-{secrets.token_hex(5)}"


def _is_ready(condition: Json) -> bool:
    if condition["status"] == "True":
        return True
    # Codes are in upper case, unlike the reasons of work in progress.
    if condition["reason"].isupper() and condition["reason"] not in TRANSIENT:
        raise mount_error(condition["reason"], condition["message"])
    return False


def _is_unmounted(condition: Json) -> bool:
    return condition["reason"] == "NoPods" or _is_ready(condition)
