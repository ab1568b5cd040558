"""A shared workspace and repeated warnings. test/e2e tests withdrawals and warnings with real sandboxes."""

import warnings
from typing import Any, cast

import pytest
from cluster import Json

from node_mounts import MountError, Secret
from node_mounts._errors import api_error, mount_error, warn
from node_mounts._keys import SECRETS_ANNOTATION, Keys
from node_mounts._sync_transport import run_blocking

ENTRIES = {"keys": Secret("keys", "ada-keys").to_dict()}
WITHOUT_SECRETS = {"annotations": {SECRETS_ANNOTATION: ""}}


class SharedWorkspace:
    """An API on which the caller may read a Workspace, but only its author may change it."""

    async def get(self, *_: object) -> Json:
        return {"metadata": WITHOUT_SECRETS}

    async def update(self, *_: object) -> Json:
        raise api_error("Forbidden", "it belongs to another user")


def test_the_record_of_a_shared_workspace_binds_only_its_author() -> None:
    keys = Keys("namespace")
    with pytest.raises(MountError, match="SecretWithdrawn: keys"):
        keys.check_not_withdrawn(WITHOUT_SECRETS, ENTRIES)
    run_blocking(keys.allow_only(cast(Any, SharedWorkspace()), "shared", ENTRIES))
    keys.check_not_withdrawn(WITHOUT_SECRETS, ENTRIES)


def test_each_user_of_a_service_gets_a_warning() -> None:
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("default")
        for _ in range(3):
            warn(mount_error("NoSpace", "it was full", "app"))
            warn("nothing was deleted")
    assert len(shown) == 6
