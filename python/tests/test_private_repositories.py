"""Follows docs/guides/mount-git.md with a real API server and a real Git server. The agent is a fake."""

import base64
import ipaddress
import json
import math
import os
import re
import ssl
import subprocess
import threading
import traceback
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import yaml
from agent import Agent
from cluster import NAMESPACE, REPOSITORY, Cluster, Json, until
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kubernetes import config
from kubernetes.client import ApiException, Configuration
from repository import Repository

from node_mounts import Git, GitError, InvalidArgumentError, PolicyDeniedError, Secret, Workspace, expand_name
from node_mounts._git import resolve

PAGE = (REPOSITORY / "docs/guides/mount-git.md").read_text()
TOKEN = "hunter2-%s-'$(x)"
ADA = "Ada.Lovelace@example.org"
SECRETS = f"/api/v1/namespaces/{NAMESPACE}/secrets"


def basic(username: str, token: str) -> str:
    return "Basic " + base64.b64encode(f"{username}:{token}".encode()).decode()


class GitServer(ThreadingHTTPServer):
    """Serves a repository as /acme/app over HTTPS, to those who have TOKEN. /moved/PORT leads to another server."""

    def __init__(self, repository: Repository, certificate: Path) -> None:
        super().__init__(("127.0.0.1", 0), GitHandler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.repository = repository
        self.host = f"127.0.0.1:{self.server_port}"
        self.url = f"https://{self.host}/acme/app"
        self.authorizations: list[str | None] = []  # of each request
        threading.Thread(target=self.serve_forever, args=[0.05]).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class GitHandler(BaseHTTPRequestHandler):
    server: GitServer

    def do_GET(self) -> None:
        self.server.authorizations.append(self.headers["Authorization"])
        path, _, query = self.path.partition("?")
        if moved := re.match(r"/moved/(\d+)(.*)", self.path):
            self.respond("302 Found", f"Location: https://127.0.0.1:{moved[1]}/acme/app{moved[2]}\r\n\r\n".encode())
        elif self.headers["Authorization"] != basic("x-access-token", TOKEN):
            self.respond("401 Unauthorized", b"WWW-Authenticate: Basic\r\n\r\n")
        else:
            env = os.environ | {
                "GIT_PROJECT_ROOT": str(self.server.repository.directory),
                "GIT_HTTP_EXPORT_ALL": "1",
                "REQUEST_METHOD": self.command,
                "PATH_INFO": path.replace("/acme/app", "/.git"),
                "QUERY_STRING": query,
                "CONTENT_TYPE": self.headers.get("Content-Type", ""),
                "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            }
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.respond("200 OK", subprocess.check_output(["git", "http-backend"], input=body, env=env))

    def do_POST(self) -> None:
        self.do_GET()

    def respond(self, status: str, headers_and_body: bytes) -> None:
        length = len(headers_and_body.partition(b"\r\n\r\n")[2])
        self.wfile.write(f"HTTP/1.0 {status}\r\nContent-Length: {length}\r\n".encode() + headers_and_body)


@pytest.fixture
def certificate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file with a key and its certificate for 127.0.0.1, which git trusts."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=git")
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    signed = builder.add_extension(address, critical=False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    file = tmp_path / "git.pem"
    file.write_bytes(signed.public_bytes(pem) + private)
    monkeypatch.setenv("GIT_SSL_CAINFO", str(file))
    return file


@pytest.fixture
def server(repository: Repository, certificate: Path) -> Iterator[GitServer]:
    with GitServer(repository, certificate) as server:
        yield server


def log_in_as_service(served: Cluster, file: Path) -> None:
    """Writes a kubeconfig for the service account of the Python guide, which gives it the role "client"."""
    served.call("POST", "/api/v1/namespaces", {"metadata": {"name": "assistants"}})
    accounts = "/api/v1/namespaces/assistants/serviceaccounts"
    served.call("POST", accounts, {"metadata": {"name": "service"}})
    binding = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "account"}}
    subject = {"kind": "ServiceAccount", "namespace": "assistants", "name": "service"}
    served.create(binding | {"roleRef": {"kind": "Role", "name": "client"}, "subjects": [subject]})
    kubeconfig = json.loads(Path(served.kubeconfig).read_text())
    kubeconfig["users"][0]["user"]["token"] = served.call("POST", f"{accounts}/service/token", {})["status"]["token"]
    file.write_text(json.dumps(kubeconfig))


@pytest.fixture
def example(served: Cluster, server: GitServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Json]:
    """Applies the page's objects, and yields the names that its code defines."""
    log_in_as_service(served, tmp_path / "kubeconfig")
    for manifests in re.findall(r"<<'END'\n(.*?)\nEND\n", PAGE, re.DOTALL):
        for o in yaml.safe_load_all(manifests.replace("github.com", server.host)):
            served.create(o)
    policy = "/apis/mounts.datalayer.io/v1alpha1/mountpolicies/private-repositories"
    until(lambda: served.call("GET", policy).get("status", {}).get("namespaces"))
    service = Cluster(str(tmp_path / "kubeconfig"), NAMESPACE)
    probe = {"metadata": {"name": "other"}}
    until(lambda: b"names end with -git" in service.http("POST", f"{SECRETS}?dryRun=All", probe).data)

    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    for module in (config, config.kube_config):  # they have read the variable already
        monkeypatch.setattr(module, "KUBE_CONFIG_DEFAULT_LOCATION", str(tmp_path / "kubeconfig"))
    monkeypatch.setattr(Configuration, "_default", None)
    names: Json = {}
    exec(re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)[0], names)
    yield names
    served.call("DELETE", policy)


def granted_token(served: Cluster, agent: Agent, target: str) -> str:
    """Returns the token with which the node would fetch."""
    secret = served.call("GET", f"{SECRETS}/{agent.granted()[target]['secret']}")
    return base64.b64decode(secret["data"]["token"]).decode()


def test_the_page_works_and_gives_no_one_another_token(
    example: Json, served: Cluster, server: GitServer, agent: Agent, repository: Repository
) -> None:
    mounts, kubernetes = example["mounts"], example["kubernetes"]
    example["store_token"](ADA, "expired")
    example["start"](agent.pod, ADA, TOKEN, server.url, "main")
    entry = agent.granted()["app"]
    assert (entry["revision"], entry["branch"]) == (repository.first, "main")
    assert granted_token(served, agent, "app") == TOKEN
    assert "hunter2" not in json.dumps([served.objects(), served.objects("workspaces"), agent.granted()])

    mounts.unmount(agent.pod, "app")
    server.authorizations.clear()
    example["resume"](agent.pod, ADA)
    assert server.authorizations == []

    # The controller expands the name in the mount and in the policy, and must find what Python has stored.
    for i, user in enumerate(["bob", "-b--o.-b.", "oidc:Bö_b", ".b.o-b", "x---42ob"]):
        example["store_token"](user, f"token of {user}")
        source = Git(f"app{i}", server.url, repository.first, branch="main", size="16Mi", secret_name="$(user)-git")
        mounts.mount(agent.pod, source, user=user)
        assert granted_token(served, agent, source.target) == f"token of {user}"

    adas = expand_name("$(user)-git", ADA)
    for mount, field in [
        (Git("stolen", server.url, repository.first, secret_name=adas), "spec.allow[0] needs it in git.secretNames"),
        (Git("sent", "https://example.org/a/b", repository.first, secret_name="bob-git"), "git.url"),
        (Secret("files", "bob-git"), "secret.name"),
    ]:
        with pytest.raises(PolicyDeniedError, match=re.escape(field)):
            mounts.mount(agent.pod, mount, user="bob")

    token_of_account = {"name": "a-git", "annotations": {"kubernetes.io/service-account.name": "default"}}
    refused: list[tuple[Any, ...]] = [
        (kubernetes.read_namespaced_secret, adas, NAMESPACE),
        (kubernetes.list_namespaced_secret, NAMESPACE),
        (kubernetes.patch_namespaced_secret, adas, NAMESPACE, {}),
        (kubernetes.delete_namespaced_secret, adas, NAMESPACE),
        (kubernetes.replace_namespaced_secret, "ada-keys", NAMESPACE, {"metadata": {"name": "ada-keys"}}),
        (
            kubernetes.create_namespaced_secret,
            NAMESPACE,
            {"metadata": token_of_account, "type": "kubernetes.io/service-account-token"},
        ),
    ]
    for call, *arguments in refused:
        with pytest.raises(ApiException, match=r"is forbidden"):
            call(*arguments)
    assert not kubernetes.replace_namespaced_secret(adas, NAMESPACE, {"metadata": {"name": adas}}).data


def test_a_token_goes_only_to_the_host_of_its_url(
    server: GitServer, repository: Repository, certificate: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "config").write_text(f"[credential]\nhelper = store --file {tmp_path / 'stored'}\n")
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "config"))
    assert resolve(Git("a", server.url, secret_name="a", token=TOKEN), math.inf)["commit"] == repository.first
    assert not (tmp_path / "stored").exists()

    with GitServer(repository, certificate) as other:
        moved = Git("a", f"https://{server.host}/moved/{other.server_port}", secret_name="a", token=TOKEN)
        with pytest.raises(GitError):
            resolve(moved, 0)
    assert set(other.authorizations) == {None}


def test_a_refused_token_is_in_no_error(server: GitServer) -> None:
    mount = Git("a", server.url, secret_name="a", token=TOKEN, username="ada")
    with pytest.raises(GitError, match="the token") as error:
        resolve(mount, 0)
    assert basic("ada", TOKEN) in server.authorizations
    workspace = Workspace("a", "a", git=server.url, secret_name="a", token=TOKEN)
    shown = [*traceback.format_exception(error.value), mount, mount.to_dict(), workspace, workspace.to_dict()]
    assert "hunter2" not in repr(shown)


@pytest.mark.parametrize(
    "arguments",
    [
        {"url": "https://host/a", "token": TOKEN},
        {"url": "git@host:a", "token": TOKEN, "secret_name": "a"},
        {"url": "https://host/a", "token": TOKEN + "\nhost=other", "secret_name": "a"},
        {"url": "https://host/a", "token": TOKEN, "username": "a\nb", "secret_name": "a"},
        {"url": "https://host/a", "username": "ada", "secret_name": "a"},
    ],
)
def test_a_token_that_cannot_work_is_refused(arguments: Json) -> None:
    with pytest.raises(InvalidArgumentError) as error:
        Git("a", **arguments)
    assert "hunter2" not in str(error.value)


@pytest.mark.parametrize(("name", "user"), [("$(user)-git", ""), ("$(namespace)", "ada"), ("$(user)", "é" * 40)])
def test_a_name_that_no_object_can_have_is_refused(name: str, user: str) -> None:
    with pytest.raises(InvalidArgumentError):
        expand_name(name, user)
