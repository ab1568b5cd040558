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

import pytest
import yaml
from agent import Agent
from cluster import REPOSITORY, Cluster, Json
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kubernetes import config
from kubernetes.client import Configuration
from repository import Repository
from service import SECRETS, install

from node_mounts import Git, GitError, InvalidArgumentError, PolicyDeniedError, Secret, Workspace, expand_name
from node_mounts._git import resolve
from node_mounts._git_hosts import allows_host

PAGE = (REPOSITORY / "docs/guides/mount-git.md").read_text()
TOKEN = "hunter2-%s-'$(x)"
ADA = "Ada.Lovelace@example.org"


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


@pytest.fixture
def example(served: Cluster, server: GitServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Json]:
    """Applies the page's values, and yields the names that its code defines."""
    [values] = re.findall(r"<<'END'\n(.*?)\nEND\n", PAGE.replace("github.com", server.host), re.DOTALL)
    install(served, "coding-agent", yaml.safe_load(values)["services"]["coding-agent"], tmp_path / "kubeconfig")

    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    for module in (config, config.kube_config):  # they have read the variable already
        monkeypatch.setattr(module, "KUBE_CONFIG_DEFAULT_LOCATION", str(tmp_path / "kubeconfig"))
    monkeypatch.setattr(Configuration, "_default", None)
    names: Json = {}
    exec(re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)[0], names)
    yield names
    served.call("DELETE", "/apis/mounts.datalayer.io/v1alpha1/mountpolicies/coding-agent")


def granted_token(served: Cluster, agent: Agent, target: str) -> str:
    """Returns the token with which the node would fetch."""
    secret = served.call("GET", f"{SECRETS}/{agent.granted()[target]['secret']}")
    return base64.b64decode(secret["data"]["token"]).decode()


def test_the_page_works_and_gives_no_one_another_token(
    example: Json, served: Cluster, server: GitServer, agent: Agent, repository: Repository, certificate: Path
) -> None:
    mounts = example["mounts"]
    mounts.set_secret("$(user)-git", {"token": "expired"}, user=ADA)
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
        mounts.set_secret("$(user)-git", {"token": f"token of {user}"}, user=user)
        source = Git(f"app{i}", server.url, repository.first, branch="main", size="16Mi", secret_name="$(user)-git")
        mounts.mount(agent.pod, source, user=user)
        assert granted_token(served, agent, source.target) == f"token of {user}"

    adas = expand_name("$(user)-git", ADA)
    for mount, field in [
        (Git("stolen", server.url, repository.first, secret_name=adas), "spec.allow[2] needs it in git.secretNames"),
        (Git("sent", "https://example.org/a/b", repository.first, secret_name="bob-git"), "git.url"),
        (Secret("files", "bob-git"), "secret.name"),
    ]:
        with pytest.raises(PolicyDeniedError, match=re.escape(field)):
            mounts.mount(agent.pod, mount, user="bob")

    # A token goes to no host that the policy lacks.
    with GitServer(repository, certificate) as other:
        for mount in (
            Git("a", other.url, secret_name="$(user)-git", token=TOKEN),
            Workspace("b", "new", git=other.url, secret_name="$(user)-git", token=TOKEN),
        ):
            with pytest.raises(PolicyDeniedError, match=f"{other.host}, so the token was not sent"):
                mounts.mount(agent.pod, mount, user=ADA)
    assert other.authorizations == []


@pytest.mark.parametrize(
    ("pattern", "host", "is_allowed"),
    [
        ("**", "evil.example", True),
        ("https://**", "evil.example", True),
        ("https://github.com/$(user)/*", "GitHub.com", True),
        ("https://*.acme.example/**", "git.acme.example", True),
        ("https://*.acme.example/**", "acme.example.evil.example", False),
        ("https://github.com/**", "github.com.evil.example", False),
        ("https://github.com/**", "github.com@evil.example", False),
        ("https://github.com/**", "githubXcom", False),
        ("https://$(user)/**", "evil.example", False),
        ("git@github.com:acme/*", "github.com", False),
    ],
)
def test_a_rule_allows_the_hosts_of_its_pattern(pattern: str, host: str, is_allowed: bool) -> None:
    assert allows_host({"url": pattern, "secretNames": ["*"]}, f"https://{host}/acme/app") == is_allowed
    assert not allows_host({"url": pattern}, f"https://{host}/acme/app")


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
