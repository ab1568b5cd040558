"""Two services may mean different people by "ada", so neither takes the other's sandboxes or mounts for its own."""

import pytest
from cluster import NAMESPACE, Cluster, Json
from test_client import add_claim

from node_mounts import Client, Empty, PolicyDeniedError
from node_mounts._scope import OWNER_LABEL
from node_mounts._sync_transport import run_blocking
from node_mounts.sandboxes._claims import Claims
from node_mounts.sandboxes._request import Request
from node_mounts.sandboxes._session import Session


def add_adas_claim(cluster: Cluster, policy: str) -> Json:
    metadata, _ = add_claim(cluster)
    path = f"/apis/extensions.agents.x-k8s.io/v1beta1/namespaces/{NAMESPACE}/sandboxclaims/{metadata['name']}"
    claim = cluster.call("GET", path)
    claim["metadata"]["labels"] = Request(namespace=NAMESPACE, user="ada", spec={}).all_labels(policy)
    return cluster.call("PUT", path, claim | {"spec": {"warmPoolRef": {"name": "pool"}}})


def open_as_ada(client: Client, claim: Json) -> Session:
    claims = Claims(None, client._call, user=None, mounts=(), lifetime=60, idle_timeout=None, token_key=None)
    return run_blocking(claims._find(claim["metadata"]["name"], NAMESPACE, "ada", 30))


def test_the_sandbox_of_another_services_user_is_refused(served: Cluster, mounts: Client) -> None:
    with pytest.raises(PolicyDeniedError):
        open_as_ada(mounts, add_adas_claim(served, "rival"))


def test_another_services_mount_is_neither_used_nor_repeated_in_a_fork(served: Cluster, mounts: Client) -> None:
    claim = add_adas_claim(served, "assistants")
    session = open_as_ada(mounts, claim)
    pods = {"sandboxClaim": session.claim.name}
    for policy in ("assistants", "rival"):
        served.create(
            {
                "apiVersion": "mounts.datalayer.io/v1alpha1",
                "kind": "MountBinding",
                "metadata": {"name": policy, "labels": {OWNER_LABEL: session.claim.uid}},
                "spec": {"policy": policy, "user": "ada", "pods": pods, "mounts": [Empty(policy).to_dict()]},
            }
        )
    run_blocking(session.attach(30))
    assert [mount.target for mount in run_blocking(session.mounts_in_place(30))] == ["assistants"]
    with pytest.raises(PolicyDeniedError):
        open_as_ada(mounts, claim)
