"""Finds out whose a SandboxClaim is."""

from collections.abc import Sequence

from .._api import Api
from .._bindings import Binding
from .._errors import NodeMountsError, mount_error
from .._scope import claim_scope, list_bindings, list_related_bindings
from .._types import Json
from .._users import USER_LABEL, user_digest


async def bindings_of(api: Api, claim: Json) -> list[Binding]:
    """Returns all users' MountBindings for a claim and for its Pod."""
    scope = claim_scope(claim, {})
    return [Binding(o) for o in await list_bindings(api, scope) + await list_related_bindings(api, scope)]


def check_user(claim: Json, bindings: Sequence[Binding], policy: str, user: str | None) -> None:
    """The first user's processes may still run in a sandbox, and would get the keys and the files of a second."""
    specs = [binding.object["spec"] for binding in bindings]
    owners = {user_digest(spec["policy"], spec["user"]) for spec in specs if "user" in spec}
    if created_for := claim["metadata"].get("labels", {}).get(USER_LABEL):
        owners.add(created_for)
    # A claim without an owner comes from another client, which may have given it to any user.
    if (owners or {user_digest(policy, None)}) != {user_digest(policy, user)}:
        raise not_this_users(claim)


def not_this_users(claim: Json) -> NodeMountsError:
    error = mount_error("PolicyDenied", f"the SandboxClaim {claim['metadata']['name']} is not this user's")
    error.remedy = "Pass the user= and the policy= with which it was created, or have that claim deleted."
    return error
