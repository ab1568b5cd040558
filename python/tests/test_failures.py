"""The class, the message and the remedy of every failure in the guide's table."""

import json
import pickle
import re
import secrets
import socket
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast, get_args

import pytest
from agent import Agent, read_head, workspace_directory
from cluster import GUIDE, NAMESPACE, Cluster, adas, built, until
from kubernetes import config
from repository import URL, Repository
from test_client import APP, BROKEN, HOME, KEYS, NOTES, WORK

import node_mounts
from node_mounts import (
    Checkpoint,
    Claim,
    Client,
    Empty,
    Git,
    Home,
    Image,
    InvalidArgumentError,
    NodeMountsError,
    Root,
    Secret,
    SnapshotCopy,
    Workspace,
    _operations,
    _scope,
)
from node_mounts._api import BINDINGS
from node_mounts._bindings import Binding
from node_mounts._errors import mount_error
from node_mounts._reasons import STATES, Reason


@dataclass
class World:
    cluster: Cluster
    agent: Agent
    pod: str
    client: Client
    repository: Repository
    monkeypatch: pytest.MonkeyPatch
    pool: ThreadPoolExecutor
    name: str = field(default_factory=lambda: "ws-" + secrets.token_hex(4))  # of a workspace

    def workspace(self, **options: Any) -> Workspace:
        options.setdefault("size", "64Mi")
        return Workspace("work", self.name, **options)

    def mount(self, *mounts: Any, user: str = "ada") -> Client:
        self.client.mount(self.pod, *mounts, user=user)
        return self.client

    def client_of(self, kubeconfig: str) -> Client:
        return Client(policy="assistants", namespace=NAMESPACE, api_client=config.new_client_from_config(kubeconfig))

    def expire_at(self, reason: str) -> None:
        """Ends the timeout of each call once its status has this reason."""
        watch = _operations.Operations.watch

        async def expiring(call: Any, binding: Any, done: Any, *seconds: float) -> Any:
            binding = await watch(call, binding, lambda b: b.condition["reason"] == reason)
            call.api.deadline = 0
            return binding

        self.monkeypatch.setattr(_operations.Operations, "watch", expiring)


@pytest.fixture
def w(
    served: Cluster,
    agent: Agent,
    mounts: Client,
    repository: Repository,
    monkeypatch: pytest.MonkeyPatch,
    pool: ThreadPoolExecutor,
) -> World:
    return World(served, agent, agent.pod, mounts, repository, monkeypatch, pool)


def node_fails(code: str) -> Callable[[World], object]:
    def scenario(w: World) -> None:
        w.agent.failures = {"work": code}
        w.mount(WORK)

    return scenario


def snapshot_fails(w: World) -> None:
    w.mount(w.workspace()).unmount(w.pod, "work")  # the fake agent's final save has no packs
    w.client.snapshot_workspace(w.name, user="ada")


def snapshot_name_is_taken(w: World) -> None:
    w.mount(w.workspace(), NOTES).snapshot(w.pod, "work", name="taken", user="ada")
    w.client.snapshot(w.pod, "notes", name="taken", user="ada")


def parent_is_deleted(w: World) -> None:
    w.mount(w.workspace()).fork(w.name, w.pod, target="fork", user="ada")
    until(lambda: w.client.workspace(w.name, user="ada").forks)
    w.client.delete_workspace(w.name, user="ada")


def unmount_is_held(w: World) -> None:
    w.mount(WORK)
    w.agent.failures = {"work": "HELD"}
    w.client.unmount(w.pod, "work")


def unmounted_meanwhile(w: World) -> None:
    w.agent.paused = True
    call = w.pool.submit(w.mount, WORK)
    until(w.agent.granted)
    with pytest.raises(node_mounts.WaitTimeoutError):
        w.client.unmount(w.pod, "work", timeout=0)
    call.result()


def mount_is_slow(w: World) -> None:
    w.agent.paused = True
    w.expire_at("InProgress")
    w.mount(WORK)


def unmount_is_slow(w: World) -> None:
    w.mount(WORK)
    w.agent.paused = True
    w.expire_at("Unmounting")
    w.client.unmount(w.pod, "work")


def workspace_is_in_use(w: World) -> None:
    w.mount(w.workspace())
    with Agent(w.cluster, w.cluster.add_pod()) as other:
        w.expire_at("WorkspaceInUse")
        w.client.mount(other.pod, w.workspace(), user="ada")


def deletion_waits(w: World) -> None:
    w.mount(w.workspace())
    until(lambda: w.cluster.call("GET", w.cluster.path("workspaces", adas(w.name)))["metadata"].get("finalizers"))
    w.client.delete_workspace(w.name, force=True, timeout=0, user="ada")


def workspace_is_being_deleted(w: World) -> None:
    with pytest.raises(node_mounts.WaitTimeoutError):
        deletion_waits(w)
    with Agent(w.cluster, w.cluster.add_pod()) as other:
        w.client.mount(other.pod, w.workspace(), user="ada")


def save_fails(w: World) -> None:
    w.agent.save_failure = "SAVE_FAILED"
    w.mount(w.workspace()).save_workspace(w.name, user="ada")


def final_save_fails(w: World) -> None:
    w.mount(w.workspace())
    w.agent.save_report = {"failure": {"code": "NODE_MOUNT_GATEWAY_NO_SPACE", "message": "the claim is full"}}
    until(lambda: any(Binding(o).failing_saves for o in w.cluster.objects()))
    w.expire_at("Unmounting")
    w.client.unmount(w.pod, "work")


def size_is_not_applied(w: World) -> None:
    w.mount(Empty("work", size="32Mi")).unmount(w.pod, "work")
    w.agent.can_grow = False
    w.mount(Empty("work", size="64Mi"))


def mount_with_checkpoint(w: World) -> int:
    """Returns the number of that checkpoint."""
    w.mount(w.workspace()).unmount(w.pod, "work")
    w.mount(w.workspace())
    return int(read_head(workspace_directory(w.cluster, w.name))["checkpoints"][-1]["number"])


def node_refuses_rewind(reason: str) -> Callable[[World], object]:
    def scenario(w: World) -> None:
        w.agent.refusal = reason
        w.client.rewind(w.name, mount_with_checkpoint(w), user="ada")

    return scenario


def drop_fails(w: World) -> None:
    w.agent.refusal = "DropHistoryFailed"
    w.client.drop_history(w.name, before=mount_with_checkpoint(w), user="ada")


def workspace_has_another_base(w: World) -> None:
    w.mount(w.workspace())
    w.mount(w.workspace(git=URL))


def pod_is_not_prepared(w: World) -> None:
    w.expire_at("NoPods")
    w.client.mount(w.cluster.add_pod(prepared=False)["metadata"]["name"], WORK)


def namespace_is_not_served(w: World) -> None:
    pod = Cluster(w.cluster.kubeconfig, "kube-public").add_pod()["metadata"]["name"]
    w.client_of(w.cluster.kubeconfig).mount(f"kube-public/{pod}", WORK, timeout=0)


def ref_is_ambiguous(w: World) -> None:
    w.repository.git("tag", "main")
    w.mount(Git("app", URL, "main"))


def git_is_missing(w: World) -> None:
    w.monkeypatch.setenv("PATH", str(w.repository.directory))
    w.mount(Git("app", URL, "main"))


def no_kubeconfig(w: World) -> None:
    w.monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    w.monkeypatch.setattr(config.kube_config, "KUBE_CONFIG_DEFAULT_LOCATION", str(w.repository.directory / "absent"))
    Client()


def not_installed(w: World) -> None:
    w.monkeypatch.setattr(_scope, "BINDINGS", replace(BINDINGS, group="absent.example.org"))
    w.client_of(w.cluster.kubeconfig).mount(w.pod, WORK)


def server_is_unreachable(w: World) -> None:
    settings = json.loads(Path(w.cluster.kubeconfig).read_text())
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        settings["clusters"][0]["cluster"]["server"] = f"https://127.0.0.1:{refusing.getsockname()[1]}"
        Client(api_client=config.new_client_from_config_dict(settings)).mount(w.pod, WORK, timeout=0)


def as_user(name: str) -> Callable[[World], object]:
    return lambda w: w.client_of(w.cluster.kubeconfig_of(name)).mount(w.pod, WORK)


# The scenario, "CLASS REASON", and patterns for the start of the text and for the remedy.
FAILURES: list[tuple[Callable[[World], object], str, str, str]] = [
    (lambda w: w.mount(KEYS, user="bob"), "MountError SecretRefused", "keys: .*bob-keys", "mountable=true"),
    (lambda w: w.mount(BROKEN), "MountError MountFailed", "app: the node's details", "the cause in the message"),
    (node_fails("UNSUPPORTED_KIND"), "MountError KindDisabled", "work: the node's details", "administrator"),
    (
        lambda w: w.mount(WORK).snapshot(w.pod, "work", user="ada"),
        "WorkspaceRequiredError WorkspaceRequired",
        "work: ",
        "temporary=True",
    ),
    (
        lambda w: w.mount(NOTES).snapshot(w.pod, "notes"),
        "WorkspaceRequiredError WorkspaceRequired",
        "notes: .*this user",
        "",
    ),
    (parent_is_deleted, "CheckpointPinnedError CheckpointPinned", ".*: fork-", r"delete_workspace\(\)"),
    (lambda w: w.mount(HOME).reset(w.pod, "agent", user="ada"), "MountError CopyNotFound", "agent: no call", "Empty"),
    (snapshot_fails, "MountError SnapshotFailed", ".*damaged files", r"snapshot\(\) again"),
    (
        lambda w: w.client.workspace("typo", user="ada"),
        "MountError WorkspaceNotFound",
        ".*no workspace 'typo'",
        "Correct the name",
    ),
    (workspace_is_being_deleted, "MountError Terminating", "work: .* is being deleted", r"unmount\(\)"),
    (save_fails, "MountError SaveFailed", "the node's details", r"save_workspace\(\)"),
    (size_is_not_applied, "MountError NotGrown", "work: .*32Mi", r"unmount\(\)"),
    (
        lambda w: w.client.rewind(w.name, mount_with_checkpoint(w) + 100, user="ada"),
        "CheckpointNotFoundError CheckpointNotFound",
        ".*nearest",
        r"checkpoints\(\)",
    ),
    (node_refuses_rewind("WorkspaceBusy"), "WorkspaceBusyError WorkspaceBusy", ".*the node's details", "process"),
    (node_refuses_rewind("RewindFailed"), "MountError RewindFailed", ".*the node's details", "the message"),
    (drop_fails, "MountError DropHistoryFailed", ".*the node's details", "the message"),
    (
        lambda w: w.client.rewind(w.name, mount_with_checkpoint(w), timeout=1, user="ada"),
        "WaitTimeoutError RequestCanceled",
        "timed out",
        "never will",
    ),
    (workspace_is_in_use, "WaitTimeoutError WorkspaceInUse", "work: timed out: the node's details", r"take_over\(\)"),
    (deletion_waits, "WaitTimeoutError Terminating", "timed out: the Pod pod-.* still has ws-", r"unmount\(\)"),
    (final_save_fails, "WaitTimeoutError SaveFailed", "timed out: the final save .* not stored: .*is full", "keeps"),
    (workspace_has_another_base, "MountError WorkspaceConflict", "work: .* another base", "Omit the base"),
    (lambda w: w.mount(w.workspace(size="2Gi")), "PolicyDeniedError PolicyDenied", "work: .*1Gi", "policy="),
    (
        lambda w: w.mount(w.workspace()).delete_workspace(adas(w.name), user="bob"),
        "PolicyDeniedError PolicyDenied",
        "the workspace .* belongs to another user",
        "user=",
    ),
    (unmounted_meanwhile, "MountError ConcurrentChange", "work: another call", "Repeat the call"),
    (lambda w: w.mount(Home("h", "home/users/bob")), "PolicyDeniedError PolicyDenied", "h: .*assistants", "policy="),
    (lambda w: w.mount(Empty("w", size="1.5Gi")), "PolicyDeniedError PolicyDenied", "w: .*1Gi", "policy="),
    (
        lambda w: w.mount(WORK).mount(w.pod, WORK),
        "TargetTakenError TargetTaken",
        "work: .*MountBinding",
        r"unmount\(\)",
    ),
    (
        lambda w: w.mount(WORK).mount(w.pod, Empty("work/a"), user="ada"),
        "TargetTakenError TargetTaken",
        "work/a: ",
        "another target",
    ),
    (lambda w: w.mount(SnapshotCopy("t", "typo")), "SnapshotNotFoundError SnapshotNotFound", "t: .*typo", "ttl"),
    (node_fails("LIMIT_EXCEEDED"), "LimitExceededError LimitExceeded", "work: the node's details", r"discard\(\)"),
    (node_fails("NO_SPACE"), "NoSpaceError NoSpace", "work: the node's details", r"smaller size=.*discard\(\)"),
    (unmount_is_held, "HeldError Held", "work: the node's details", "Stop the process"),
    (
        lambda w: w.mount(Empty("../etc")),
        "InvalidArgumentError Invalid",
        r"\.\./etc: target: .*one to three",
        "argument target",
    ),
    (
        lambda w: w.mount(Git("app", URL, "mian")),
        "GitError RefNotFound",
        "app: .*no branch or tag 'mian'",
        "Correct the name",
    ),
    (
        ref_is_ambiguous,
        "GitError RefAmbiguous",
        "app: .*both a branch and a tag",
        'ref="refs/heads/main" or ref="refs/tags/main"',
    ),
    (
        lambda w: w.mount(Git("app", URL + "/absent")),
        "GitError GitFailed",
        "app: cannot resolve .*fatal: ",
        "Check the URL",
    ),
    (git_is_missing, "GitError GitMissing", "app: cannot run git", "Install git, or pass a commit ID"),
    (mount_is_slow, "WaitTimeoutError InProgress", "work: timed out", "longer timeout="),
    (unmount_is_slow, "WaitTimeoutError Unmounting", "work: timed out", "longer timeout="),
    (pod_is_not_prepared, "WaitTimeoutError NoPods", "work: timed out: no running Pod", "prepared for mounts"),
    (namespace_is_not_served, "WaitTimeoutError WaitingForController", "work: timed out", "serves this namespace"),
    (lambda w: w.client.mount("absent", WORK), "ApiError NotFound", 'pods "absent" not found', "namespace="),
    (
        lambda w: w.client.mount(Claim("absent", NAMESPACE), WORK),
        "ApiError NotFound",
        'sandboxclaims.*"absent"',
        "Check the name",
    ),
    (as_user("stranger"), "ApiError Forbidden", '.*"stranger" cannot', "node-mounts-service.*delegate"),
    (as_user("expired"), "ApiError Unauthorized", "Unauthorized", "Log in"),
    (
        snapshot_name_is_taken,
        "ApiError NameTaken",
        "the snapshot 'taken' exists",
        r"another name=.*delete_snapshot\(\)",
    ),
    (no_kubeconfig, "ApiError NoConfiguration", "there is no service account and no kubeconfig", "Set KUBECONFIG"),
    (not_installed, "ApiError NotInstalled", "the cluster lacks", "controller.enabled"),
    (server_is_unreachable, "ApiError Unavailable", ".*refused", "Check the connection"),
]


@pytest.mark.parametrize(("scenario", "kind", "text", "remedy"), FAILURES, ids=[case[1] for case in FAILURES])
def test_a_failure_has_its_class_message_and_remedy(
    w: World, scenario: Callable[[World], object], kind: str, text: str, remedy: str
) -> None:
    with pytest.raises(NodeMountsError) as caught:
        scenario(w)
    error = caught.value
    print(error)
    assert f"{type(error).__name__} {error.reason}" == kind
    assert re.match(f"{error.reason}: {text}.*\nhint: .*{remedy}", str(error))
    assert not re.search("kubectl|`node-mounts ", error.remedy)
    assert vars(pickle.loads(pickle.dumps(error))) == vars(error)


def test_the_failures_that_the_guide_lists_are_tested() -> None:
    listed = set(re.findall(r"^- `(\w+Error)`", GUIDE, re.MULTILINE))
    assert listed
    assert listed <= {case[1].split()[0] for case in FAILURES}


def test_every_reason_has_a_remedy_and_an_unknown_one_asks_for_an_upgrade() -> None:
    failures: list[Any] = [reason for reason, state in STATES.items() if state == "Failed"] + ["New"]
    assert [reason for reason in failures if "Upgrade" in mount_error(reason, "").remedy] == ["New"]


def test_the_cli_explains_every_reason() -> None:
    """mypy checks that the package raises no other."""
    subprocess.run([built("node-mounts"), "explain", *get_args(Reason)], check=True)


TERMINATED = SimpleNamespace(claim_name=None, namespace=NAMESPACE)
WRONG: Any = 3
ELSEWHERE = Checkpoint("a", "other", 1, "sha256:" + "0" * 64, datetime.now(UTC), None, 0, None)

# The call, the argument, and a pattern for the text.
INVALID: list[tuple[Callable[[World], object], str | None, str]] = [
    (lambda w: w.mount(HOME, Empty("a", size="1.5Mi")), "size", '(?s)a: size: .*size="1.5Gi"'),
    (lambda w: w.mount(Empty("a", size=100)), "size", "from 16Mi to 4Ti"),
    (lambda w: w.mount(Secret("a", "a", default_mode=600)), "default_mode", "default_mode=0o440"),
    (lambda w: w.mount(Home("a", "home/{user}")), "path", "looks like a template"),
    (lambda w: w.mount(replace(APP, secret_name="A")), "secret_name", "name of an object"),
    (lambda w: w.mount(Git("a", URL, APP.ref, read_only=False)), "read_only", "copy_on_write=True"),
    (lambda w: w.mount(Git("a", URL, APP.ref, depth=1)), None, "require copyOnWrite"),
    (lambda w: w.mount(replace(APP, url="https://ada:hunter2@host/a")), "url", "secret_name="),
    (lambda w: w.mount(Git("a", "https://ada:hunter2@host/a")), "url", "secret_name="),
    (lambda w: w.mount(Git("a", URL + "/$(user)")), "ref", "URL with variables"),
    (lambda w: w.mount(Git("a", URL, "v*")), "ref", "a branch, a tag or a commit ID"),
    (lambda w: w.mount(Image("a", "ada:hunter2@host/a")), "reference", "without a scheme or credentials"),
    (lambda w: w.mount(Workspace("a", "$(user)")), "name", "ASCII letters"),
    (lambda w: w.mount(w.workspace(size="1,5GB")), "size", "is not a size"),
    (lambda w: w.mount(w.workspace(size=100)), "size", "from 16Mi to 4Ti"),
    (lambda w: w.mount(w.workspace(git=URL, image="a")), None, "at most one of"),
    (lambda w: w.mount(w.workspace(ref="main")), "git", "require git"),
    (lambda w: w.mount(w.workspace(git="https://ada:hunter2@host/a", ref=APP.ref)), "git", "git: "),
    (lambda w: w.mount(w.workspace(save_interval=timedelta(seconds=1))), "save_interval", "equal to 5"),
    (lambda w: w.mount(WORK, WORK), "target", "two mounts have this target"),
    (lambda w: w.mount(WORK, Empty("work/a")), "mounts", "inside another target"),
    (lambda w: w.mount(), "mounts", "the call has no mounts"),
    (lambda w: w.mount([WORK]), "mounts", r"(?s)is a list.*\*mounts"),
    (lambda w: w.mount(WORK, user=""), "user", "at least 1"),
    (lambda w: w.client.mount(WRONG, WORK), "into", "Pass a Pod's name"),
    (lambda w: w.client.mount("a/b/c", WORK), "into", "NAMESPACE/NAME"),
    (lambda w: w.client.mount(TERMINATED, WORK), "into", "has been terminated"),
    (lambda w: w.client.unmount(w.pod), "targets", "the call has no targets"),
    (lambda w: w.client.discard(w.pod), "copies", r"one of copies\(\)"),
    (lambda w: w.client.snapshot_workspace("a", checkpoint=1, name="my deps"), "name", "lowercase"),
    (lambda w: w.client.snapshot_workspace("a", ttl=cast(Any, "1h")), "ttl", "timedelta"),
    (lambda w: w.client.snapshot_workspace("a", checkpoint=1, ttl=timedelta(0)), "ttl", "positive"),
    (lambda w: w.client.fork(ELSEWHERE, w.pod, target="a"), None, "its own namespace"),
    (lambda w: w.mount(Workspace("a", size="1Gi")), "name", "temporary=True"),
    (lambda w: w.mount(w.workspace(fork="parent")), "fork", "must be a Checkpoint"),
    (lambda w: w.mount(w.workspace(history_budget=100)), "history_budget", "from 1Mi to 64Ti"),
    (lambda w: w.mount(Root(temporary=True)), "image", "temporary= needs its image"),
    (lambda w: w.mount(Root()), "image", "an image or a snapshot"),
    (lambda w: w.mount(Root("ada-env", size="1Gi")), "image", "needs its image or snapshot too"),
    (lambda w: w.mount(Root(image="python", snapshot="deps")), None, "either an image or a snapshot"),
    (lambda w: w.mount(Root("ada-env", git=URL)), "git", "a writable copy of an image"),
    (lambda w: w.mount(Root(image="python", keep_last=3)), "keep_last", "only a workspace has"),
    (lambda w: w.mount(Root("python:3.13")), "name", "image="),
]


def test_an_invalid_argument_is_named_and_changes_nothing(w: World, subtests: pytest.Subtests) -> None:
    for call, argument, text in INVALID:
        with subtests.test(text):
            with pytest.raises(InvalidArgumentError, match=text) as caught:
                call(w)
            print(caught.value)
            assert caught.value.argument == argument
            assert "hunter2" not in str(caught.value)
    assert w.cluster.objects() == w.cluster.objects("mountsnapshots") == []
