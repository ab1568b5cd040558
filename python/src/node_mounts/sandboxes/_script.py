"""Puts a command into the environment, where `runtime run` finds it. Quoting it could double its length."""

from .._errors import invalid_argument

COMMAND_VARIABLE = "NODE_MOUNTS_COMMAND"
# MAX_ARG_STRLEN of execve(2), which limits each argument, and each NAME=VALUE with its final NUL.
MAX_VARIABLE_BYTES = 128 << 10
# execve(2) usually allows 2 MiB for all of them together, including the keys of the sandbox's Secrets.
MAX_TOTAL_BYTES = 1 << 20
# So many characters of four bytes fit into a variable.
PART_LENGTH = 32_000


def command_variables(command: str, env: dict[str, str]) -> dict[str, str]:
    """Returns the caller's variables and those with the command. Raises what the kernel would refuse obscurely."""
    remedy = "Pass the data as stdin=, or write it to a file first."
    if "\0" in command:
        raise invalid_argument("command", "a command cannot contain a NUL character", remedy=remedy)
    for name, value in env.items():
        if "\0" in value or not _fits(name, value):
            raise invalid_argument("env", f"the variable {name} has a NUL character, or 128 KiB or more", remedy=remedy)
    if sum(len(text.encode()) for text in (command, *env, *env.values())) > MAX_TOTAL_BYTES:
        raise invalid_argument("command", "the command and its variables exceed 1 MiB", remedy=remedy)
    if _fits(COMMAND_VARIABLE, command):
        return env | {COMMAND_VARIABLE: command}
    starts = range(0, len(command), PART_LENGTH)
    parts = {f"{COMMAND_VARIABLE}_{i}": command[start : start + PART_LENGTH] for i, start in enumerate(starts)}
    # The shell joins the parts before it unsets them.
    joined = "".join(f"${name}" for name in parts)
    return env | parts | {COMMAND_VARIABLE: f'eval "unset {" ".join(parts)}; {joined}"'}


def _fits(name: str, value: str) -> bool:
    return len(f"{name}={value}".encode()) < MAX_VARIABLE_BYTES
