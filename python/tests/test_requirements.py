"""The client uses private names of some packages, which any of their releases may change."""

import re
import subprocess
import tomllib

import pytest
from cluster import REPOSITORY


@pytest.mark.parametrize("package", ["k8s-agent-sandbox", "harbor", "openai-agents"])
def test_no_later_version_than_the_tested_one_is_allowed(package: str) -> None:
    extras = tomllib.loads((REPOSITORY / "python/pyproject.toml").read_text())["project"]["optional-dependencies"]
    requirements = [re.sub(r"\[.*]", "", requirement) for extra in extras.values() for requirement in extra]
    newest = {re.sub(">=.*,<=", "==", requirement) for requirement in requirements if requirement.startswith(package)}
    # The other pins in the repository are what the tests install.
    search = ["git", "grep", "-hoE", f"{package}==[0-9a-z.]+", "--", ":!python/pyproject.toml"]
    assert newest == set(subprocess.check_output(search, cwd=REPOSITORY, text=True).split())
