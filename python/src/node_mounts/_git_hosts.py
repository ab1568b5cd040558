"""Keeps a user's Git token from a host to which the MountPolicy would let no node send it.

The controller checks a mount once it has a commit, and so only after the lookup that needs the token.
"""

import re

from ._api import BINDINGS, Api
from ._errors import ApiError, mount_error
from ._mounts import Git
from ._types import Json


async def check_host(api: Api, policy: str, mount: Git) -> None:
    arguments = (BINDINGS.group, BINDINGS.version, "mountpolicies", policy)
    try:
        o = await api.request("CustomObjectsApi", "get_cluster_custom_object", *arguments)
    except ApiError as error:
        if error.reason == "NotFound":
            raise mount_error("PolicyDenied", f"there is no MountPolicy {policy}", mount.target) from None
        if error.reason == "Forbidden":
            error.remedy = "With token=, one of your groups must be in the Helm value controller.policyReaders."
        raise
    if not any(allows_host(rule.get("git", {}), mount.url) for rule in o["spec"].get("allow", [])):
        message = f"the MountPolicy {policy} has no git.url with secretNames for {_origin(mount.url)}"
        raise mount_error("PolicyDenied", f"{message}, so the token was not sent", mount.target)


def allows_host(rule: Json, url: str) -> bool:
    """A host with a variable matches nothing, because a variable could make it any host."""
    if not rule.get("secretNames"):
        return False
    pattern = re.escape(_origin(rule["url"])).replace(r"\*\*", ".*").replace(r"\*", "[^/]*")
    return bool(re.fullmatch(pattern, _origin(url), re.IGNORECASE))


def _origin(url: str) -> str:
    return "/".join(url.split("/")[:3])
