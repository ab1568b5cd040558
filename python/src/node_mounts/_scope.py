"""Finds the Pod or the claim of a call, and the identity in whose name it is made."""

import re
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

from kubernetes import config

from ._api import BINDINGS, CLAIMS, SANDBOXES, Api, owner_reference
from ._errors import ApiError, api_error, invalid_argument
from ._object_names import Names, ObjectName, is_claim_of_workspace
from ._types import Claim, Destination, Json, Pod

# The UID of the Pod or the claim, on the MountBindings that this package, the CLI or the Go client made for it.
OWNER_LABEL = "mounts.datalayer.io/owner-uid"
CLAIM_UID_LABEL = "agents.x-k8s.io/claim-uid"
SERVICE_ACCOUNT_NAMESPACE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")


@dataclass(frozen=True)
class Scope:
    """One user in one Pod or claim, and not in a later one of the same name."""

    destination: Pod | Claim
    owner: Json  # an entry of metadata.ownerReferences
    pods: Json  # spec.pods
    access: Json  # spec.policy, and spec.user or spec.author
    claim_uid: str | None = None  # from the labels of a Pod

    @property
    def namespace(self) -> str:
        return self.destination.namespace

    @property
    def user(self) -> str | None:
        """The author, or the user that a service has named."""
        name: str | None = self.access.get("author", {}).get("name", self.access.get("user"))
        return name

    @property
    def names(self) -> Names:
        return Names.of(self.access)


def is_same_user(spec: Json, access: Json) -> bool:
    return is_same_author(spec, access) and spec.get("user") == access.get("user")


def is_same_author(spec: Json, access: Json) -> bool:
    """Is also true for two services, whichever users they act for."""
    return bool(spec.get("author", {}).get("name") == access.get("author", {}).get("name"))


def default_namespace() -> str:
    """Returns the namespace of the service account, or else of the kubeconfig's context."""
    if SERVICE_ACCOUNT_NAMESPACE.exists():
        return SERVICE_ACCOUNT_NAMESPACE.read_text().strip()
    try:
        return str(config.list_kube_config_contexts()[1]["context"].get("namespace", "default"))
    except config.ConfigException:  # reported when the client connects
        return "default"


def split_name(name: str | UUID, namespace: str, argument: str) -> tuple[str, str]:
    """Returns the name and the namespace in "NAME" or "NAMESPACE/NAME"."""
    name = str(name) if isinstance(name, UUID) else name
    if not isinstance(name, str) or not re.fullmatch("([^/]+/)?[^/]+", name):
        raise invalid_argument(argument, f'{name!r} is neither "NAME" nor "NAMESPACE/NAME"')
    prefix, _, rest = name.rpartition("/")
    return ObjectName(rest) if isinstance(name, ObjectName) else rest, prefix or namespace


def reference(destination: Destination, namespace: str, argument: str) -> Pod | Claim:
    if isinstance(destination, str):
        return Pod(*split_name(destination, namespace, argument))
    if isinstance(destination, Pod | Claim):
        return destination
    if not hasattr(destination, "claim_name"):
        remedy = "Pass a Pod's name, a Pod, a Claim, or a sandbox of k8s-agent-sandbox."
        raise invalid_argument(argument, f"{type(destination).__name__} does not name a Pod", remedy=remedy)
    if not destination.claim_name:
        raise invalid_argument(argument, "the sandbox has been terminated", remedy="Create another sandbox.")
    # While one of our sandboxes sleeps, another account can take the name of its claim.
    session = getattr(destination, "_session", None)
    return Claim(destination.claim_name, destination.namespace, session.claim.uid if session else None)


async def find_scope(api: Api, of: Pod | Claim, policy: str, user: str | None) -> Scope:
    access = await find_access(api, policy, user)
    if isinstance(of, Claim) and "author" not in access:  # an author may name only one Pod
        return claim_scope(await get_claim(api, of), access)
    return _pod_scope(await find_pod(api, of), access)


async def get_claim(api: Api, of: Claim) -> Json:
    try:
        claim = await api.get(CLAIMS, of.namespace, of.name)
    except ApiError as error:
        if error.reason == "NotFound" and is_claim_of_workspace(of.name):
            error.remedy = "The sandbox sleeps or has ended. Call its resume(), or create_sandbox(), first."
        raise
    if of.uid not in (None, claim["metadata"]["uid"]):
        raise api_error("NotFound", f"the SandboxClaim {of.name} has been replaced", "Check whose the new claim is.")
    return claim


def claim_scope(claim: Json, access: Json) -> Scope:
    metadata = claim["metadata"]
    destination = Claim(metadata["name"], metadata["namespace"], metadata["uid"])
    owner = owner_reference(CLAIMS.api_version, CLAIMS.kind, metadata)
    return Scope(destination, owner, {"sandboxClaim": destination.name}, access)


def _pod_scope(pod: Json, access: Json) -> Scope:
    destination = Pod(pod["name"], pod["namespace"], pod["uid"])
    claim_uid = (pod.get("labels") or {}).get(CLAIM_UID_LABEL)
    return Scope(
        destination, owner_reference("v1", "Pod", pod), {"name": pod["name"], "uid": pod["uid"]}, access, claim_uid
    )


async def list_bindings(api: Api, scope: Scope) -> list[Json]:
    """Returns all users' MountBindings for the Pod or the claim. The label is no proof, because anyone can set it."""
    labelled = await api.list(BINDINGS, scope.namespace, f"{OWNER_LABEL}={scope.owner['uid']}")
    return [o for o in labelled if o["spec"]["pods"] == scope.pods]


async def list_related_bindings(api: Api, scope: Scope) -> list[Json]:
    """Returns those that select the same Pod in the other way: those of a Pod's claim, or of a claim's Pod."""
    if scope.claim_uid:
        labelled = await api.list(BINDINGS, scope.namespace, f"{OWNER_LABEL}={scope.claim_uid}")
        return [o for o in labelled if scope.destination.name in (pod["name"] for pod in o["status"].get("pods", []))]
    if isinstance(scope.destination, Pod):
        return []
    try:
        pod = await find_pod(api, scope.destination)
    except ApiError as error:
        if error.reason in ("NotFound", "Forbidden"):  # the sandbox is suspended, or the service may not read it
            return []
        raise
    return await list_bindings(api, _pod_scope(pod, scope.access))


async def find_access(api: Api, policy: str, user: str | None) -> Json:
    """Returns the fields of a spec that say in whose name it is written."""
    if user is not None:
        return {"policy": policy, "user": user}
    attributes = {"group": BINDINGS.group, "resource": "mountpolicies", "name": policy, "verb": "delegate"}
    question = {"spec": {"resourceAttributes": attributes}}  # without a namespace, as admission checks it
    review = await api.request("AuthorizationV1Api", "create_self_subject_access_review", question)
    if review["status"]["allowed"]:
        return {"policy": policy}
    return {"policy": policy, "author": await who_am_i(api)}


async def who_am_i(api: Api) -> Json:
    review = await api.request("AuthenticationV1Api", "create_self_subject_review", {"kind": "SelfSubjectReview"})
    me = review["status"]["userInfo"]
    return {"name": me["username"], "groups": me.get("groups", [])}


async def find_pod(api: Api, of: Pod | Claim) -> Json:
    """Returns the metadata of the Pod."""
    return dict((await read_pod(api, of))["metadata"])


async def read_pod(api: Api, of: Pod | Claim) -> Json:
    if isinstance(of, Pod):
        pod = await api.request("CoreV1Api", "read_namespaced_pod", of.name, of.namespace)
        if of.uid not in (None, pod["metadata"]["uid"]):
            raise api_error("NotFound", f"the Pod {of.name} has been replaced", "Check whose the new Pod is.")
        return pod
    claim = await get_claim(api, of)
    name = claim.get("status", {}).get("sandbox", {}).get("name")
    remedy = "Wait until the claim is ready, and repeat the call."
    if not name:
        raise api_error("NotFound", f"the SandboxClaim {of.name} has no sandbox yet", remedy)
    sandbox = (await api.get(SANDBOXES, of.namespace, name))["metadata"]
    name = sandbox.get("annotations", {}).get("agents.x-k8s.io/pod-name") or name
    pod = await read_pod(api, Pod(name, of.namespace))
    # A name alone may be stale or forged, and lead to another user's Pod.
    if not (_owns(claim["metadata"], sandbox) and _owns(sandbox, pod["metadata"])):
        raise api_error("NotFound", f"the Pod {name} does not belong to the SandboxClaim {of.name}", remedy)
    return pod


def _owns(owner: Json, metadata: Json) -> bool:
    return any(reference["uid"] == owner["uid"] for reference in metadata.get("ownerReferences") or ())
