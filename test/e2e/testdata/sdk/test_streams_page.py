"""Runs the examples of docs/guides/sandbox-sdk.md that need Python in the sandbox's image."""

import os
import re
from pathlib import Path

from frameworks import MOUNTS
from lab import POOL


def test_the_page_works(sandboxes, ada, tmp_path, monkeypatch, capsys):
    page = Path(os.environ["REPOSITORY"], "docs/guides/sandbox-sdk.md").read_text()
    sandbox = sandboxes.create_sandbox(POOL, user=ada.name, mounts=MOUNTS)
    monkeypatch.chdir(tmp_path)
    Path("template").mkdir()
    Path("template/index.html").write_text("Welcome")
    for code in re.findall("```python\n(.*?)```", page, re.DOTALL):
        if "PtySize" in code or "upload_dir" in code:
            exec(code, {"sandbox": sandbox})
    assert re.search("50 132.*200 OK.*Welcome", capsys.readouterr().out, re.DOTALL)
    assert Path("result/index.html").read_text() == "Welcome"
