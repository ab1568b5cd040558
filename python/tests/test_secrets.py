"""A service writes its users' Secrets, with the chart's rights and admission policy. The agent is a fake."""

import base64
import secrets
from collections.abc import Iterator
from typing import Any

import pytest
from agent import Agent
from cluster import NAMESPACE, Cluster, until
from kubernetes import config
from service import SECRETS, install

from node_mounts import ApiError, Client, InvalidArgumentError, MountError, Secret, expand_name

KEYS = "$(user)-keys"


@pytest.fixture(scope="module")
def service(controllers: None, kubeconfig: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    file = tmp_path_factory.mktemp("service") / "kubeconfig"
    install(Cluster(kubeconfig, NAMESPACE), "keeper", {"secrets": [KEYS, "$(user)-ssh-keys"]}, file)
    with config.new_client_from_config(str(file)) as api_client:
        yield Client(policy="keeper", namespace=NAMESPACE, api_client=api_client)


def data_of(served: Cluster, name: str) -> dict[str, bytes]:
    data = served.call("GET", f"{SECRETS}/{name}").get("data", {})
    return {key: base64.b64decode(value) for key, value in data.items()}


def test_an_optional_mount_follows_the_secret(service: Client, served: Cluster, agent: Agent) -> None:
    user = f"Zoë.{secrets.token_hex(4)}@example.org"
    service.mount(agent.pod, Secret("keys", KEYS, optional=True), user=user)
    mounted = agent.granted()["keys"]["secret"]
    assert data_of(served, mounted) == {}
    service.set_secret(KEYS, {"API_KEY": "é\n", "key.der": b"\xff\0"}, user=user)
    until(lambda: data_of(served, mounted) == {"API_KEY": "é\n".encode(), "key.der": b"\xff\0"})
    service.set_secret(KEYS, {"OTHER": ""}, user=user)
    until(lambda: data_of(served, mounted) == {"OTHER": b""})
    assert service.delete_secret(KEYS, user=user)
    until(lambda: data_of(served, mounted) == {})
    with pytest.warns(UserWarning, match="there is no Secret"):
        assert not service.delete_secret(KEYS, user=user)


def test_another_services_secret_is_neither_changed_nor_mounted(service: Client, served: Cluster, agent: Agent) -> None:
    user = secrets.token_hex(4)
    served.add_secret(expand_name(KEYS, user), user)
    with pytest.raises(ApiError, match="does not belong to this user"):
        service.set_secret(KEYS, {"KEY": "mine"}, user=user)
    with pytest.raises(ApiError, match="does not belong to this user"):
        service.delete_secret(KEYS, user=user)
    with pytest.raises(MountError, match="does not name this owner"):
        service.mount(agent.pod, Secret("keys", KEYS, optional=True), user=user)
    assert data_of(served, expand_name(KEYS, user)) == {"KEY": b"value"}


def test_a_name_that_two_users_could_have_stays_with_the_first(service: Client, served: Cluster) -> None:
    service.set_secret("$(user)-ssh-keys", {"KEY": "eve's"}, user="eve")
    with pytest.raises(ApiError, match="does not belong to this user"):
        service.delete_secret(KEYS, user="eve-ssh")
    assert data_of(served, "eve-ssh-keys") == {"KEY": b"eve's"}


@pytest.mark.parametrize(
    ("name", "data", "user"),
    [
        ("ada-keys", {"KEY": "hunter2"}, "bob"),
        (KEYS, {"KEY": "hunter2"}, ""),
        (KEYS, "hunter2", "ada"),
        (KEYS, {"KEY=hunter2": ""}, "ada"),
        (KEYS, {"..": "hunter2"}, "ada"),
        (KEYS, {"KEY": ["hunter2"]}, "ada"),
        (KEYS, {"KEY": None}, "ada"),
        (KEYS, {"A": "hunter2", "B": bytes(1 << 20)}, "ada"),
        (KEYS, {f"KEY{i}": "hunter2" for i in range(257)}, "ada"),
    ],
)
def test_bad_input_is_refused_without_its_values(service: Client, name: str, data: Any, user: str) -> None:
    with pytest.raises(InvalidArgumentError) as error:
        service.set_secret(name, data, user=user)
    assert "hunter2" not in str(error.value)
