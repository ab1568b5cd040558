import random
import subprocess

import pytest

from node_mounts import InvalidArgumentError
from node_mounts.sandboxes._script import COMMAND_VARIABLE, MAX_VARIABLE_BYTES, command_variables

LONGEST_WHOLE = MAX_VARIABLE_BYTES - len(COMMAND_VARIABLE) - 2


def run(command: str) -> subprocess.CompletedProcess[bytes]:
    """Does what `runtime run` does."""
    variables = command_variables(command, {})
    return subprocess.run(["/bin/sh", "-c", variables.pop(COMMAND_VARIABLE)], env=variables, capture_output=True)


@pytest.mark.parametrize("case", range(10))
def test_a_long_command_runs_unchanged(seed: int, case: int) -> None:
    generator = random.Random(f"{seed} {case}")
    text = "".join(generator.choices("a \n\t'\"\\$`;#é😀", k=generator.randrange(50_000, 400_000))) + "\n"
    result = run(f"# comment\n/bin/cat <<'END'\n{text}END\n/usr/bin/env >&2; exit 3")
    assert (result.stdout.decode(), result.returncode) == (text, 3)
    assert COMMAND_VARIABLE.encode() not in result.stderr


@pytest.mark.parametrize("length", [LONGEST_WHOLE, LONGEST_WHOLE + 1])
def test_a_command_at_the_kernels_limit_fits(length: int) -> None:
    variables = command_variables("exit 3 #".ljust(length, "x"), {})
    assert subprocess.run(["/bin/sh", "-c", variables[COMMAND_VARIABLE]], env=variables).returncode == 3


@pytest.mark.parametrize(
    ("command", "env"), [("a\0", {}), ("a" * (2 << 20), {}), ("", {"A": "\0"}), ("", {"A": "é" * 70_000})], ids="1234"
)
def test_what_no_process_can_get_is_refused(command: str, env: dict[str, str]) -> None:
    with pytest.raises(InvalidArgumentError, match="stdin="):
        command_variables(command, env)
