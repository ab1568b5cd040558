"""Code in a sandbox can write into the report of `runtime pause`."""

import pytest
from k8s_agent_sandbox.commands._process_stubs import process_pb2

from node_mounts import NodeMountsError, Process
from node_mounts._sync_transport import run_blocking
from node_mounts.sandboxes._pause import Report, _read_report


def read(*parts: bytes) -> Report:
    return run_blocking(_read_report(process_pb2.StartResponse(stdout=part) for part in parts))


@pytest.mark.parametrize(
    "report",
    [b"{", b"\xff\n", b"[]\n", b"[" * 100_000 + b"\n", b'{"stopped": [{}]}\n', b'{"running": [{"pid": 1e999}]}\n'],
    ids=lambda report: repr(report[:20]),
)
def test_a_malformed_report_has_a_reason(report: bytes) -> None:
    with pytest.raises(NodeMountsError, match="RuntimeUnsupported"):
        read(report)


def test_a_command_is_one_printable_line() -> None:
    assert read(b'{"stopped": [{"pid": 7, ', rb'"command": "a\n\u001b\ud800b"}]}', b"\n") == ([Process(7, "a b")], [])
