"""Input as people paste it gives the same MountBinding as clean input, with every client."""

import asyncio
import json
import math
import os
import subprocess
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest
from cluster import NAMESPACE, Cluster, Json, built, until
from kubernetes import config
from repository import URL, Repository

from node_mounts import Bucket, Client, Empty, Git, GitError, Image, InvalidArgumentError, Mount, Workspace
from node_mounts._git import resolve
from node_mounts.sandboxes._claims import Claims
from node_mounts.sandboxes._runtime import Runtime

POLICY = "pasted"


def run(program: str, cluster: Cluster, *args: str) -> str:
    env = os.environ | {"KUBECONFIG": cluster.kubeconfig_of("ada")}
    return subprocess.run([built(program), *args], env=env, capture_output=True, text=True, timeout=180).stderr


# Each client mounts a source at "app", and returns the text of its error.


def cli(cluster: Cluster, pod: str, kind: str, source: str, ref: str) -> str:
    flags = [f"--kind={kind}", f"--source={source}", f"--revision={ref}", "--mode=ro", f"--policy={POLICY}"]
    return run("node-mounts", cluster, "grant", pod, "--target=app", *flags)


def go(cluster: Cluster, pod: str, kind: str, source: str, ref: str) -> str:
    member = {"url": source, "commit": ref} if kind == "git" else {"name": source}
    spec = {"policy": POLICY, "author": {"name": "ada"}, "mounts": [{"target": "app", "readOnly": True, kind: member}]}
    return run("clients", cluster, "mount", pod, json.dumps(spec))


def python(cluster: Cluster, pod: str, kind: str, source: str, ref: str) -> str:
    api_client = config.new_client_from_config(cluster.kubeconfig_of("ada"))
    mount = Git("app", source, ref) if kind == "git" else Bucket("app", source, read_only=True)
    try:
        Client(policy=POLICY, namespace=NAMESPACE, api_client=api_client).mount(pod, mount)
    except GitError as error:
        return str(error)
    return ""


Mounter = Callable[[str, str, str], str]


@pytest.fixture(scope="module")
def policy(kubeconfig: str, controllers: None) -> Iterator[None]:
    cluster = Cluster(kubeconfig, NAMESPACE)
    spec = {"namespaceSelector": {}, "allow": [{"git": {"url": "**"}}, {"bucket": {"name": "lake", "prefix": "**"}}]}
    path = "/apis/mounts.datalayer.io/v1alpha1/mountpolicies"
    header = {"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "MountPolicy", "metadata": {"name": POLICY}}
    cluster.call("POST", path, header | {"spec": spec})
    until(lambda: cluster.call("GET", f"{path}/{POLICY}").get("status", {}).get("namespaces"))
    yield
    cluster.call("DELETE", f"{path}/{POLICY}")


@pytest.fixture(params=[cli, go, python])
def mount(request: pytest.FixtureRequest, served: Cluster, pod: str, policy: None) -> Mounter:
    return lambda kind, source, ref: request.param(served, pod, kind, source, ref)


def written(cluster: Cluster, kind: str) -> Json:
    [binding] = cluster.objects()
    source: Json = binding["spec"]["mounts"][0][kind]
    return source


@pytest.mark.parametrize(
    ("url", "ref"),
    [
        (f"\ufeff{URL}\r\n", " main\n"),
        ("gitea@example.org:team/app.git", "main"),
        ("ssh://ada.l@example.org:29418/app", "COMMIT"),
    ],
)
def test_a_repository_is_mounted_as_it_was_pasted(
    url: str, ref: str, mount: Mounter, served: Cluster, repository: Repository, monkeypatch: pytest.MonkeyPatch
) -> None:
    clean = url.strip("\ufeff\r\n")
    monkeypatch.setenv("GIT_CONFIG_VALUE_0", clean)  # git then uses the local repository for that address
    assert "error" not in mount("git", url, ref.replace("COMMIT", repository.first.upper()))
    assert written(served, "git") == {"url": clean, "commit": repository.first}


@pytest.mark.parametrize("host", ["dev.azure.com", "team.visualstudio.com", "bitbucket.org"])
def test_the_account_in_a_hosts_url_is_no_credential(host: str, mount: Mounter, served: Cluster) -> None:
    assert "error" not in mount("git", f"https://team@{host}/team/app", 40 * "a")
    assert written(served, "git")["url"] == f"https://{host}/team/app"


def test_a_bucket_is_mounted_by_its_uri(mount: Mounter, served: Cluster) -> None:
    assert "error" not in mount("bucket", " s3://lake/2026/photos/\n", "")
    assert written(served, "bucket") == {"name": "lake", "prefix": "2026/photos"}


def test_a_failed_lookup_names_its_cause(mount: Mounter, repository: Repository) -> None:
    for page in ("/tree/main/src", "/src/branch/main", "/pull/1"):
        assert f"web page, not of a repository: use {URL}," in mount("git", URL + page, "main")
    assert "web page" in mount("git", URL + "/-/tree/main", "main")
    repository.git("symbolic-ref", "HEAD", "refs/heads/master")
    assert "has no default branch" in mount("git", URL, "HEAD")
    repository.git("update-ref", "-d", "refs/heads/main")
    for ref in ("HEAD", "main"):
        assert f"{URL} is empty" in mount("git", URL, ref)


@pytest.mark.parametrize(
    ("typed", "clean"),
    [
        (lambda: Empty("a", size="1GB"), Empty("a", size="1G")),
        (lambda: Empty("a", size=" 1.5 GiB\n"), Empty("a", size="1.5Gi")),
        (lambda: Workspace("a", "a", history_budget="10GiB"), Workspace("a", "a", history_budget="10Gi")),
        (lambda: Workspace("a", "a", git=f"{URL}\n", ref="v1\r\n"), Workspace("a", "a", git=URL, ref="v1")),
        (lambda: Workspace("a", "a", idle_ttl=86400), Workspace("a", "a", idle_ttl=timedelta(days=1))),
        (lambda: Workspace("a", "a", save_interval=9.5), Workspace("a", "a", save_interval=timedelta(seconds=10))),
        (lambda: Image("a", "python:3.13\n"), Image("a", "python:3.13")),
        (lambda: Bucket("a", "s3://lake/2026/", "photos"), Bucket("a", "lake", "2026/photos")),
        (lambda: Bucket("a", "s3://lake/a/", "/b/"), Bucket("a", "lake", "a/b")),
        (lambda: Bucket("a", "s3://$(metadata.labels['a/b'])/"), Bucket("a", "$(metadata.labels['a/b'])")),
        (lambda: Git("a", URL, token="\ufefft\r\n", secret_name="s"), Git("a", URL, token="t", secret_name="s")),
    ],
)
def test_an_argument_is_cleaned(typed: Callable[[], Mount], clean: Mount) -> None:
    assert typed() == clean


@pytest.mark.parametrize(("size", "unit"), [("1gb", "gb"), ("500m", "m"), ("1 gig", "gig")])
def test_an_ambiguous_unit_is_named(size: str, unit: str) -> None:
    with pytest.raises(InvalidArgumentError, match=f'"{unit}" is not a unit of size'):
        Empty("a", size=size)


def test_a_timeout_is_a_number_of_seconds_or_a_timedelta(either: Client, pod: str) -> None:
    assert either.status(pod, timeout=timedelta(seconds=90)) == either.status(pod, timeout=90)
    text: Any = "90"
    with pytest.raises(InvalidArgumentError, match="number of seconds"):
        either.status(pod, timeout=text)


@pytest.mark.parametrize(
    "call",
    [
        lambda runtime, timeout: runtime.run("true", timeout, None, None, []),
        lambda runtime, timeout: runtime.run("true", 60, timeout, None, []),
        lambda runtime, timeout: runtime.send_request("GET", "health", timeout=timeout),
        lambda runtime, timeout: Claims.fork(MagicMock(), runtime, None, None, timeout),
    ],
)
def test_the_timeout_of_a_sandbox_is_no_text(call: Callable[[Runtime, str], Any]) -> None:
    with pytest.raises(InvalidArgumentError, match="number of seconds"):
        asyncio.run(call(Runtime(MagicMock(), AsyncMock(), None), "90"))


@pytest.mark.parametrize("url", ["-oProxyCommand@host:a", "ssh://-o@host/a", "ssh://ada:hunter2@host/a"])
def test_an_ssh_user_is_neither_an_option_nor_a_password(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    with pytest.raises(InvalidArgumentError):
        resolve(Git("app", url), math.inf)
