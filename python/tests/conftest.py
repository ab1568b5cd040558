"""A real API server with the CRDs. It runs no controller: the tests write each status."""

import json
import os
import secrets
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import urllib3
import yaml
from cluster import Cluster
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

CRDS = Path(__file__).parents[2] / "charts/node-mounts/files"


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def write_credentials(directory: Path, port: int) -> None:
    token = secrets.token_hex()
    (directory / "tokens").write_text(f"{token},admin,1,system:masters\n")
    pem = serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    (directory / "key").write_bytes(ec.generate_private_key(ec.SECP256R1()).private_bytes(*pem))
    server = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(directory / "apiserver.crt")}
    kubeconfig = {
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (directory / "kubeconfig").write_text(json.dumps(kubeconfig))


@pytest.fixture(scope="session")
def kubeconfig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    assets = os.environ.get("KUBEBUILDER_ASSETS") or pytest.fail(
        "KUBEBUILDER_ASSETS is not set: use `make check-python`"
    )
    directory = tmp_path_factory.mktemp("cluster")
    etcd, peers, port = free_ports(3)
    write_credentials(directory, port)
    commands = {
        "etcd": f"""--unsafe-no-fsync --listen-peer-urls=http://127.0.0.1:{peers}
            --listen-client-urls=http://127.0.0.1:{etcd} --advertise-client-urls=http://127.0.0.1:{etcd}""",
        "kube-apiserver": f"""--etcd-servers=http://127.0.0.1:{etcd} --bind-address=127.0.0.1 --secure-port={port}
            --cert-dir=. --token-auth-file=tokens --authorization-mode=RBAC --disable-admission-plugins=ServiceAccount
            --service-account-issuer=test --service-account-key-file=key --service-account-signing-key-file=key
            --service-cluster-ip-range=10.0.0.0/24 --advertise-address=192.0.2.1""",
    }
    with ExitStack() as stack:
        log = stack.enter_context((directory / "log").open("w"))
        for name, flags in commands.items():
            process = subprocess.Popen([f"{assets}/{name}", *flags.split()], cwd=directory, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)
        deadline = time.monotonic() + 120
        while not is_serving(directory):
            if process.poll() is not None or time.monotonic() > deadline:
                pytest.fail(f"the API server did not start: see {log.name}")
            time.sleep(0.2)
        yield str(directory / "kubeconfig")


def is_serving(directory: Path) -> bool:
    """Installs the CRDs as soon as that is possible, and reports whether they are served."""
    if not (directory / "apiserver.key").exists():  # written after the certificate
        return False
    cluster = Cluster(str(directory / "kubeconfig"), "default")
    try:
        for file in CRDS.glob("*.yaml"):
            cluster.http(
                "POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", yaml.safe_load(file.read_text())
            )
        paths = ["/readyz", cluster.path("podmounts"), cluster.path("mountsnapshots")]
        return all(cluster.http("GET", path).status == 200 for path in paths)
    except urllib3.exceptions.HTTPError:
        return False


@pytest.fixture
def cluster(kubeconfig: str) -> Cluster:
    cluster = Cluster(kubeconfig, f"test-{secrets.token_hex(4)}")
    cluster.call("POST", "/api/v1/namespaces", {"metadata": {"name": cluster.namespace}})
    return cluster


def pytest_unconfigure(config: pytest.Config) -> None:
    """Prints the line that .ci/run adds to its total. As for the Go tests, a skipped test counts as failed."""
    if reporter := config.pluginmanager.get_plugin("terminalreporter"):
        passed, *others = (len(reporter.stats.get(key, [])) for key in ("passed", "failed", "error", "skipped"))
        print(f"{passed} passed, {sum(others)} failed")
