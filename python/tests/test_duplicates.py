"""A workspace that was created before its backup was restored."""

import secrets
import shutil

import pytest
from agent import commit, read_head, save_files, workspace_directory
from cluster import Cluster, adas, until

from node_mounts import Client, Workspace, WorkspaceWarning


def test_a_save_warns_of_a_second_directory(served: Cluster, either: Client, pod: str) -> None:
    name = "ws-" + secrets.token_hex(4)
    either.mount(pod, Workspace("work", name, size="16Mi"), user="ada")
    either.unmount(pod, "work", user="ada")
    save_files(served, name, notes="new")
    directory = workspace_directory(served, name)
    restored = directory.with_name(directory.name.split("-")[0] + "-restored")
    shutil.copytree(directory, restored)
    head = read_head(restored)
    assert commit(restored, head | {"object": head["object"] | {"uid": "earlier"}})
    # An outdated RetainedData makes the controller read the directory before its next sweep.
    data = {"kind": "Workspace", "namespace": served.namespace, "name": "outdated", "storeID": restored.name}
    data_of_owner = data | {"owner": {"policy": "default"}, "reason": "Deleted"}
    outdated = {"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "RetainedData", "metadata": {"name": "outdated"}}
    served.call("POST", served.path("retaineddata"), outdated | {"data": data_of_owner})
    until(lambda: "DuplicateData" in str(served.call("GET", served.path("workspaces", adas(name)))["status"]))

    with pytest.warns(WorkspaceWarning, match=f"DuplicateData: .*{directory.name}.*{restored.name}"):
        either.save_workspace(name, user="ada")
