"""Tests the code that the guides give to users, without a cluster."""

import asyncio
import re
import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from kubespawner import KubeSpawner
from traitlets.config import Config

ROOT = Path(__file__).parents[2]


def from_hub_page(pattern: str) -> str:
    return str(re.findall(pattern, (ROOT / "docs/guides/jupyterhub.md").read_text(), re.DOTALL)[0])


def hub_values() -> str:
    return from_hub_page(r"cat >hub.yaml <<END\n(.*?\n)END")


def test_users_with_one_kubespawner_slug_get_different_homes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kubespawner.spawner.load_config", lambda **_: None)
    monkeypatch.setattr("kubespawner.spawner.shared_client", lambda _: None)
    config = Config()
    exec(yaml.safe_load(hub_values())["hub"]["extraConfig"]["label"], {"c": config})

    async def labels(name: str) -> Any:
        hub = SimpleNamespace(public_host="", url="http://hub/", base_url="/hub/", api_url="http://hub/hub/api")
        spawner = KubeSpawner(_mock=True, config=config, user=SimpleNamespace(name=name, id=1, url="/"), hub=hub)
        pod = await spawner.get_pod_manifest()
        return (spawner.modify_pod_hook(spawner, pod) if spawner.modify_pod_hook else pod).metadata.labels

    names = "ada.augusta.lovelace@21997.example", "ada.augusta.lovelace@44643.example"
    one, other = (asyncio.run(labels(name)) for name in names)
    key = from_hub_page(r"home/users/\$\(metadata.labels\['(.*?)'")
    assert one["hub.jupyter.org/username"] == other["hub.jupyter.org/username"]
    assert one[key] != other[key]
    assert asyncio.run(labels("ada"))[key] == "ada"
    assert from_hub_page(r"controller\.labels\.(.*?)=").replace("\\", "") == key


def test_an_existing_hub_keeps_its_home_directory_and_its_hook(tmp_path: Path) -> None:
    (tmp_path / "hub.yaml").write_text(hub_values())
    subprocess.run(from_hub_page(r"sed -i.*? hub.yaml"), shell=True, cwd=tmp_path, check=True)
    values = yaml.safe_load((tmp_path / "hub.yaml").read_text())
    assert "extraEnv" not in values["singleuser"]
    assert list(values["hub"]["extraConfig"]) == ["groups", "zz-check"]
