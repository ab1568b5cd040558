"""Errors have the classes that Python's own calls raise, and name the cause that they have."""

import copy
import errno
import pickle
import warnings
from datetime import UTC, datetime, timedelta

import httpx
import pytest
import yaml
from cluster import REPOSITORY, Json
from k8s_agent_sandbox.exceptions import SandboxRequestError
from test_client import WORK
from test_failures import World, w

from node_mounts import CommandTimeoutError, MountError, NodeMountsError, NoSpaceError, WaitTimeoutError
from node_mounts._errors import mount_error, warn
from node_mounts._pods import _claim_problem
from node_mounts.sandboxes._failures import command_timeout_error
from node_mounts.sandboxes._file_errors import with_file_errors

__all__ = ["w"]


def test_the_timeout_of_a_command_is_a_timeout_error() -> None:
    original = command_timeout_error(2, "out", "err")
    for error in (original, copy.copy(original), pickle.loads(pickle.dumps(original))):
        assert isinstance(error, CommandTimeoutError)
        assert all(isinstance(error, kind) for kind in (TimeoutError, MountError))
        assert (error.reason, error.stdout, error.stderr, error.errno) == ("CommandTimeout", "out", "err", None)
        assert str(error).startswith("CommandTimeout: the command has timed out after 2 seconds\nhint: ")


@pytest.mark.parametrize(
    ("status", "message", "kind", "number"),
    [
        (404, "path does not exist within the sandbox", FileNotFoundError, errno.ENOENT),
        (403, None, PermissionError, errno.EACCES),
        (412, "path already exists", FileExistsError, errno.EEXIST),
        (409, "path is a directory, not a file", IsADirectoryError, errno.EISDIR),
        (409, "path is a file, not a directory", NotADirectoryError, errno.ENOTDIR),
        (400, "path or path component is too long for the sandbox filesystem", ValueError, errno.ENAMETOOLONG),
        (500, "open /is a directory/a: read-only file system", MountError, errno.EROFS),
        (500, "\x1b[2J" + "x" * 5000, MountError, errno.EIO),
        (507, "no space left in the sandbox filesystem", NoSpaceError, errno.ENOSPC),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_refusal_for_a_file_is_an_os_error(status: int, message: str | None, kind: type, number: int) -> None:
    response = httpx.Response(status, json=message and {"message": message})
    with pytest.raises(NodeMountsError) as caught, with_file_errors(["a/b"]):
        raise SandboxRequestError("Failed to communicate", status, response)
    for error in (caught.value, pickle.loads(pickle.dumps(caught.value))):
        assert isinstance(error, OSError)
        assert (error.errno, error.filename) == (number, "a/b")
        assert isinstance(error, kind)
        assert "'a/b'" in str(error)
        assert "\x1b" not in str(error)
        assert len(str(error)) < 1000
        if kind is not NoSpaceError:
            assert isinstance(error, SandboxRequestError)
            assert error.status_code == error.response.status_code == status


@pytest.mark.parametrize(
    ("status", "named", "filenames"),
    [(403, "'a' or 'ro/x'", ("a", "ro/x")), (404, "'a' or 'ro/x'", ("a", "ro/x")), (412, "'ro/x'", ("ro/x", None))],
)
def test_a_refused_move_names_each_path_that_may_be_the_cause(status: int, named: str, filenames: object) -> None:
    with pytest.raises(OSError, match=f": {named} ") as caught, with_file_errors(["a", "ro/x"]):
        raise SandboxRequestError("Failed to communicate", status, httpx.Response(status))
    for error in (caught.value, pickle.loads(pickle.dumps(caught.value))):
        assert (error.filename, error.filename2) == filenames


@pytest.mark.parametrize("case", yaml.safe_load((REPOSITORY / "internal/cli/testdata/claims.yaml").read_text()))
def test_a_claim_without_a_pod_has_the_same_hint_as_in_the_cli(case: Json) -> None:
    created = datetime.now(UTC) - timedelta(seconds=case.get("age", 0))
    conditions = [case | {"type": "Ready", "status": "False"}] if "message" in case else []
    claim = {"metadata": {"creationTimestamp": created.isoformat()}, "status": {"conditions": conditions}}
    problem = _claim_problem(claim)
    assert problem.remedy == case["hint"]
    assert ("longer timeout=" in problem.error("claim").remedy) == ("wait" in case["hint"])


def test_a_mount_waits_for_the_store_and_does_not_blame_its_source(w: World) -> None:
    w.agent.failures = {"work": "STORE_UNAVAILABLE"}
    with pytest.MonkeyPatch.context() as patch:
        w.monkeypatch = patch
        w.expire_at("StoreUnavailable")
        with pytest.raises(WaitTimeoutError, match=r"StoreUnavailable: .*\nhint: .*the store's bucket"):
            w.mount(WORK)
    w.agent.failures = {}
    w.mount(WORK)


@pytest.mark.parametrize("code", ["MOUNT_FAILED", "INVALID_SOURCE"])
def test_a_reason_with_many_causes_refers_to_its_message(w: World, code: str) -> None:
    w.agent.failures = {"work": code}
    with pytest.raises(MountError, match=r"hint: (Follow|Remove the cause in) the message"):
        w.mount(WORK)


def test_each_user_of_a_service_gets_a_warning() -> None:
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("default")
        for _ in range(3):
            warn(mount_error("NoSpace", "it was full", "app"))
            warn("nothing was deleted")
    assert len(shown) == 6
