"""A real API server with the CRDs, both controllers, and the policy and the Role of the guide. The agent is a fake."""

import asyncio
import json
import os
import secrets
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, cast

import pytest
import urllib3
import yaml
from agent import NODE, Agent
from cluster import GUIDE, NAMESPACE, REPOSITORY, Cluster, Json, asset, built, until
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kubernetes import config
from kubernetes_asyncio import config as async_config
from proxy import add_service, tunnel
from repository import Repository

from node_mounts import Client, _git, _operations
from node_mounts.aio import AsyncClient

CRDS = [
    *REPOSITORY.glob("charts/node-mounts/files/*.yaml"),
    REPOSITORY / "internal/controller/controllercmd/testdata/sandboxes.yaml",
]
# Ephemeral ports begin at 32768 (ip_local_port_range), and Kubernetes' node ports at 30000.
PORTS = range(20000, 30000)


@pytest.fixture(scope="session")
def reserve_port() -> Iterator[Callable[[], int]]:
    """Each call returns a TCP port that no other call returns, in any process, until the session ends.

    As in test/ports, the reservation is a socket that is bound exclusively, only then allows reuse, and never listens.
    The server must set SO_REUSEADDR, as Go's listeners do.
    """

    def reserve() -> int:
        reservation = stack.enter_context(socket.socket())
        for port in PORTS:
            with suppress(OSError):
                reservation.bind(("", port))
                reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                return port
        pytest.fail("no port is free")

    with ExitStack() as stack:
        yield reserve


@pytest.fixture
def seed() -> int:
    """The seed of a test's random choices. It is fixed, so that a change fails only for a fault of its own."""
    seed = int(os.environ.get("NODE_MOUNTS_SEED") or 1)
    print(f"NODE_MOUNTS_SEED={seed}")
    return seed


def write_credentials(directory: Path, port: int) -> None:
    tokens = {user: secrets.token_hex() for user in ("admin", "service", "ada", "stranger", "expired")}
    groups = {"admin": "system:masters", "service": "services", "ada": "users", "stranger": "users"}
    (directory / "tokens").write_text("".join(f"{tokens[user]},{user},{user},{groups[user]}\n" for user in groups))
    pem = serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    (directory / "key").write_bytes(ec.generate_private_key(ec.SECP256R1()).private_bytes(*pem))
    server = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(directory / "apiserver.crt")}
    for user, token in tokens.items():
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        (directory / f"{user}.kubeconfig").write_text(json.dumps(kubeconfig))


@pytest.fixture(scope="session")
def kubeconfig(tmp_path_factory: pytest.TempPathFactory, reserve_port: Callable[[], int]) -> Iterator[str]:
    assets = asset("kubernetes")
    directory = tmp_path_factory.mktemp("cluster")
    etcd, peers, port = (reserve_port() for _ in range(3))
    write_credentials(directory, port)
    commands = {
        "etcd": f"""--unsafe-no-fsync --listen-peer-urls=http://127.0.0.1:{peers}
            --listen-client-urls=http://127.0.0.1:{etcd} --advertise-client-urls=http://127.0.0.1:{etcd}""",
        "kube-apiserver": f"""--etcd-servers=http://127.0.0.1:{etcd} --bind-address=127.0.0.1 --secure-port={port}
            --cert-dir=. --token-auth-file=tokens --authorization-mode=RBAC --disable-admission-plugins=ServiceAccount
            --service-account-issuer=test --service-account-key-file=key --service-account-signing-key-file=key
            --service-cluster-ip-range=10.0.0.0/24 --advertise-address=192.0.2.1 --allow-privileged""",
    }
    with ExitStack() as stack:
        log = stack.enter_context((directory / "log").open("w"))
        env = {"HTTPS_PROXY": stack.enter_context(tunnel()), "GOGC": "400"}  # GOGC trades memory for CPU time
        for name, flags in commands.items():
            command = [f"{assets}/{name}", *flags.split()]
            process = subprocess.Popen(command, cwd=directory, env=env, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)
        deadline = time.monotonic() + 120
        while not is_serving(directory):
            if process.poll() is not None or time.monotonic() > deadline:
                pytest.fail(f"the API server did not start: see {log.name}")
            time.sleep(0.2)
        yield str(directory / "admin.kubeconfig")


def is_serving(directory: Path) -> bool:
    """Installs the CRDs as soon as that is possible, and reports whether they are served."""
    if not (directory / "apiserver.key").exists():  # written after the certificate
        return False
    cluster = Cluster(str(directory / "admin.kubeconfig"), "default")
    try:
        for file in CRDS:
            for crd in yaml.safe_load_all(file.read_text()):
                response = cluster.http("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd)
                assert response.status != 422, response.data
        paths = [
            "/readyz",
            cluster.path("mountbindings"),
            cluster.path("mountsnapshots"),
            cluster.path("workspaces"),
            cluster.path("mountexports"),
            cluster.path("retaineddata"),
            "/apis/agents.x-k8s.io/v1beta1/sandboxes",
            "/apis/extensions.agents.x-k8s.io/v1beta1/sandboxwarmpools",
        ]
        return all(cluster.http("GET", path).status == 200 for path in paths)
    except urllib3.exceptions.HTTPError:
        return False


@pytest.fixture
def cluster(kubeconfig: str) -> Cluster:
    cluster = Cluster(kubeconfig, f"test-{secrets.token_hex(4)}")
    cluster.call("POST", "/api/v1/namespaces", {"metadata": {"name": cluster.namespace}})
    return cluster


def grant_rights(cluster: Cluster) -> None:
    """Applies the guide's objects for the user "service", and lets "ada" use the policy."""
    for o in yaml.safe_load_all(GUIDE.split("<<'END'\n")[1].split("\nEND\n")[0]):
        cluster.create(o)
    group, rbac = "mounts.datalayer.io", "rbac.authorization.k8s.io"
    roles: dict[str, list[Json]] = {
        "client": [
            {"apiGroups": [group], "resources": ["mountbindings", "mountsnapshots", "workspaces"], "verbs": ["*"]},
            {"apiGroups": [group], "resources": ["mountexports", "retaineddata"], "verbs": ["*"]},
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]},
        ],
        "exports": [{"apiGroups": [""], "resources": ["services/proxy"], "verbs": ["get"]}],
        "user": [
            {"apiGroups": [group], "resources": ["mountpolicies"], "verbs": ["use"]},
            {"apiGroups": [""], "resources": ["pods/exec"], "verbs": ["create"]},
        ],
    }
    for name, rules in roles.items():
        cluster.create({"apiVersion": f"{rbac}/v1", "kind": "Role", "metadata": {"name": name}, "rules": rules})
    bound = {"assistants": ["service"], "client": ["service", "ada"], "exports": ["service"], "user": ["ada"]}
    for role, users in bound.items():
        binding = {"apiVersion": f"{rbac}/v1", "kind": "RoleBinding", "metadata": {"name": role}}
        subjects = [{"kind": "User", "name": user} for user in users]
        cluster.create(binding | {"roleRef": {"kind": "Role", "name": role}, "subjects": subjects})
    binding = {"apiVersion": f"{rbac}/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "service"}}
    delegate = {"kind": "ClusterRole", "name": "delegate-assistants"}
    cluster.create(binding | {"roleRef": delegate, "subjects": [{"kind": "User", "name": "service"}]})


@pytest.fixture(scope="session")
def controllers(
    kubeconfig: str, tmp_path_factory: pytest.TempPathFactory, reserve_port: Callable[[], int]
) -> Iterator[None]:
    cluster = Cluster(kubeconfig, NAMESPACE)
    cluster.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}})
    grant_rights(cluster)
    cluster.add_secret("ada-keys", "ada")
    node = cluster.call("POST", "/api/v1/nodes", {"metadata": {"name": NODE}})
    cluster.call(
        "PUT", f"/api/v1/nodes/{NODE}/status", node | {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}
    )
    directory = tmp_path_factory.mktemp("controllers")
    cluster.store.mkdir()
    port = reserve_port()
    add_service(cluster, "workspaces", "exports", port)
    exports = f"--exports-service={NAMESPACE}/workspaces --exports-listen=127.0.0.1:{port}"
    with ExitStack() as stack:
        log = stack.enter_context((directory / "log").open("w"))
        for flags in ("--workspaces", f"workspaces --root={cluster.store} {exports}"):
            command = [built("node-mounts-controller"), *flags.split(), "--metrics-listen=0", "--health-listen=0"]
            process = subprocess.Popen(command, cwd=directory, env={"KUBECONFIG": kubeconfig}, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)
        policy = "/apis/mounts.datalayer.io/v1alpha1/mountpolicies/assistants"
        until(lambda: cluster.call("GET", policy).get("status", {}).get("namespaces"))
        yield


@pytest.fixture
def served(kubeconfig: str, controllers: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """The namespace of the guide, without the objects of other tests."""
    monkeypatch.setattr(_operations, "FAILURE_GRACE_PERIOD", 0)
    cluster = Cluster(kubeconfig, NAMESPACE)
    yield cluster
    for plural in ("mountbindings", "mountsnapshots"):
        cluster.call("DELETE", cluster.path(plural))
    # A workspace whose fake agent has stopped keeps its finalizer, and deleting the collection would visit each again.
    for o in cluster.objects("workspaces"):
        if "deletionTimestamp" not in o["metadata"]:
            assert cluster.http("DELETE", cluster.path("workspaces", o["metadata"]["name"])).status in (200, 202, 404)


@pytest.fixture
def agent(served: Cluster) -> Iterator[Agent]:
    with Agent(served, served.add_pod()) as agent:
        yield agent


@pytest.fixture
def pod(agent: Agent) -> str:
    return agent.pod


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as pool:
        yield pool


@pytest.fixture
def mounts(served: Cluster) -> Client:
    """The blocking client of the guide's service."""
    api_client = config.new_client_from_config(served.kubeconfig_of("service"))
    return Client(policy="assistants", namespace=NAMESPACE, api_client=api_client)


@pytest.fixture(params=["sync", "async"])
def either(request: pytest.FixtureRequest, served: Cluster, mounts: Client) -> Iterator[Client]:
    """Each client of the guide's service. The methods of AsyncClient are run to their end."""
    if request.param == "sync":
        yield mounts
        return
    with asyncio.Runner() as runner:
        api_client = runner.run(async_config.new_client_from_config(served.kubeconfig_of("service")))
        client = AsyncClient(policy="assistants", namespace=NAMESPACE, api_client=api_client)

        class Blocking:
            def __getattr__(self, name: str) -> Any:
                async def call(*args: Any, **options: Any) -> Any:
                    return await getattr(client, name)(*args, **options)

                return lambda *args, **options: runner.run(call(*args, **options))

        yield cast(Client, Blocking())
        runner.run(api_client.close())


@pytest.fixture
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Repository:
    monkeypatch.setattr(_git, "RETRY_INTERVAL", 0)
    return Repository(tmp_path, monkeypatch)
