import os
import subprocess
from pathlib import Path

import pytest

URL = "https://github.com/acme/app"


class Repository:
    """A local repository that git uses in place of URL."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.directory = directory
        self._monkeypatch = monkeypatch
        monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
        monkeypatch.setenv("no_proxy", "*")
        self.redirect(str(directory))
        self.git("init", "--initial-branch=main")
        self.first = self.commit()

    def redirect(self, url: str) -> None:
        for name, value in {"COUNT": "1", "KEY_0": f"url.{url}.insteadOf", "VALUE_0": URL}.items():
            self._monkeypatch.setenv(f"GIT_CONFIG_{name}", value)

    def git(self, *args: str) -> str:
        command = ["git", "-c", "user.name=Ada", "-c", "user.email=ada@example.org", *args]
        return subprocess.check_output(command, cwd=self.directory, text=True).strip()

    def commit(self) -> str:
        self.git("commit", "--allow-empty", "--message=work")
        return self.git("rev-parse", "HEAD")
