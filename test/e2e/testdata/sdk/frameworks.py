"""What the tests of docs/guides/frameworks.md share. With $IMAGE, their sandboxes have a root of that image."""

import os
import re
from pathlib import Path

import node_mounts
from lab import CONNECTION, KEYS, OPTIONS, POOL, claims, until
from node_mounts import Root, Workspace

IMAGE = os.environ.get("IMAGE")
MOUNTS = [KEYS, Root("root", image=IMAGE, size="256Mi") if IMAGE else Workspace("app", "app", size="256Mi")]
WORKDIR = "/tmp" if IMAGE else "/home/app"


def turn_of_the_page(package, model):
    """Returns the function `turn` of the example that imports from this package."""
    page = Path(os.environ["REPOSITORY"], "docs/guides/frameworks.md").read_text()
    common, *examples = re.findall("```python\n(.*?)```", page, re.DOTALL)
    (example,) = (example for example in examples if f"from {package} import" in example)
    names = {"model": model}
    exec(common, names)
    names["options"]["connection_config"] = CONNECTION
    if IMAGE:
        names["mounts"] = MOUNTS
    exec(example.replace('"assistants"', repr(POOL)), names)
    return names["turn"]


def read_and_end(user, path):
    """Returns a file of the last checkpoint, and ends the sandbox."""
    with node_mounts.Client(policy=OPTIONS["policy"], namespace=OPTIONS["namespace"]) as store:
        content = store.read(f"tmp/{path}" if IMAGE else path, workspace=MOUNTS[-1].name, user=user.name)
        store.delete_workspace(MOUNTS[-1].name, user=user.name, force=True)
    until(lambda: not claims())
    return content
