"""Generates the blocking classes from those for asyncio. With --check, it only reports the outdated files."""

import subprocess
import sys
import tempfile
from pathlib import Path

import unasync

PACKAGE = Path(__file__).parent / "src/node_mounts"
SOURCES = ("_async.py", "sandboxes/_async.py", "sandboxes/_async_parts.py")
# A line that ends with this is omitted.
ASYNC_ONLY = "# async only\n"

UNPREFIXED = "Client CommandExecutor Connection FileWatcher Filesystem Mounted ProcessHandle Sandbox SandboxClient"
SDK_MODULES = "command_executor file_watcher filesystem sandbox sandbox_client"
REPLACEMENTS = {
    **{f"Async{name}": name for name in UNPREFIXED.split()},
    **{f"async_{name}": name for name in SDK_MODULES.split()},
    **{f"_async{suffix}": f"_sync{suffix}" for suffix in ("", "_parts", "_transport")},
    "aclose": "close",
    "aclosing": "closing",
    "kubernetes_asyncio": "kubernetes",
    "run_async": "run_blocking",
}


def blocking_twin(source: Path, target: Path) -> str:
    """Returns the content of `target`."""
    with tempfile.TemporaryDirectory() as directory:
        rule = unasync.Rule(f"{source.parent}/", f"{directory}/", REPLACEMENTS)
        unasync.unasync_files([str(source)], [rule])
        lines = Path(directory, source.name).read_text().splitlines(keepends=True)
    code = f"# Code generated from {source.name} by `make generate`. DO NOT EDIT.\n\n"
    code += "".join(line for line in lines if not line.endswith(ASYNC_ONLY))
    for step in (["check", "--select=I", "--fix"], ["format"]):
        command = ["ruff", *step, "--quiet", f"--stdin-filename={target}"]
        code = subprocess.check_output(command, input=code, text=True)
    return code


def main() -> None:
    for name in SOURCES:
        target = PACKAGE / name.replace("_async", "_sync")
        code = blocking_twin(PACKAGE / name, target)
        if "--check" not in sys.argv:
            target.write_text(code)
        elif target.read_text() != code:
            sys.exit(f"{target} is outdated: edit {name}, and run 'make generate'")


if __name__ == "__main__":
    main()
