"""The paths that the SDK's calls for files get in a root. test/e2e sends them to the real sandboxd."""

import posixpath

import pytest

from node_mounts.sandboxes._paths import FilesCall


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        ("v1/files/", "v1/files/%2Fsrv/my%20app"),
        ("v1/files/%2Feval.sh", "v1/files/%2Feval.sh"),
        ("v1/files/a%3Amove?append=true", "v1/files/%2Fsrv/my%20app/a%3Amove?append=true"),
        ("v1/files/%2Ftmp/a:move?destination=..%2Fb", "v1/files/%2Ftmp/a:move?destination=%2Fsrv%2Fb"),
    ],
)
def test_a_call_keeps_all_but_its_paths(endpoint: str, expected: str) -> None:
    call = FilesCall("POST", endpoint)
    paths = [posixpath.normpath(posixpath.join("/srv/my app", path)) for path in call.paths]
    assert call.endpoint_with(paths) == expected
