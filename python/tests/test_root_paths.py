"""The paths that the SDK's calls for files get in a root. test/e2e sends them to the real sandboxd."""

import pytest

from node_mounts import InvalidArgumentError
from node_mounts.sandboxes._paths import in_root

VIEW = {"workingDir": "/srv/my app", "reachable": ["/mnt/datalayer/rootfs", "/srv", "/tmp"]}


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        ("v1/health", "v1/health"),
        ("v1/files/", "v1/files/%2Fsrv/my%20app"),
        ("v1/files/a%3Amove?append=true", "v1/files/%2Fsrv/my%20app/a%3Amove?append=true"),
        ("v1/files/%2Ftmp/a:move?destination=..%2Fb", "v1/files/%2Ftmp/a:move?destination=%2Fsrv%2Fb"),
        ("v1/files/%2Fmnt/datalayer/rootfs/models", "v1/files/%2Fmnt/datalayer/rootfs/models"),
    ],
)
def test_a_path_means_what_it_does_to_a_command(endpoint: str, expected: str) -> None:
    assert in_root(endpoint, VIEW) == expected


@pytest.mark.parametrize(
    "path", ["%2Feval.sh", "%2Ftmpfile", "%2Frun/a", "%2Fmnt/datalayer/app/a", "a:copy?destination=..%2F..%2Fb"]
)
def test_a_path_that_commands_would_not_find_is_refused(path: str) -> None:
    with pytest.raises(InvalidArgumentError, match="outside the root's directories"):
        in_root(f"v1/files/{path}", VIEW)
