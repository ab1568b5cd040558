"""What root_test.go provides, in addition to lab.py."""

import difflib
import json
import os
import re
from contextlib import contextmanager, suppress
from pathlib import Path

from k8s_agent_sandbox import SandboxClient
from k8s_agent_sandbox.exceptions import SandboxTemplateNotFoundError, SandboxWarmPoolNotFoundError
from lab import CONNECTION, NAMESPACE, POOL, get, kubectl, output, until
from node_mounts import Image, Root

REGISTRY = os.environ["REGISTRY"]
IS_GVISOR = POOL.startswith("gvisor")
PACKAGES = Image("packages", f"{REGISTRY}/packages:v1")
APT_INSTALL = "apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends"
COMPILE = "cp -r /mnt/datalayer/packages/src/brotli /usr/src/ && cd /usr/src/brotli && gcc -O1 -Iinclude -o /usr/local/bin/brotli */*.c -lm"


def image(name):
    return f"{REGISTRY}/{name}:v1"


def root_of(name="tiny", size="64Mi", **options):
    return Root(name, image=image(name), size=size, **options)


def create(sandboxes, user, *mounts, pool=POOL, **options):
    return sandboxes.create_sandbox(pool, user=user.name, mounts=mounts, sandbox_ready_timeout=600, **options)


def start_daemon(sandbox, command="sleep 1000"):
    output(sandbox, f"setsid {command} </dev/null >/dev/null 2>&1 &")


def changes(sandbox, **options):
    return [f"{change.type} {change.path}" for change in sandbox.diff(**options)]


def page_block(language):
    page = Path(os.environ["REPOSITORY"], "docs/guides/root.md").read_text()
    return re.findall(f"```{language}\n(.*?)```", page, re.DOTALL)[0]


def pod_template():
    """Returns that of the pool, to be changed."""
    return get("sandboxtemplate", POOL)["spec"]["podTemplate"]


def own_template(name, *, with_packages=False):
    """Returns the pool's template as it would be without Node Mounts: the image is the container's."""
    spec = pod_template()["spec"]
    container = spec["containers"][0]
    programs = {"name": "programs", "mountPath": "/opt/node-mounts"}
    container |= {"image": image(name), "command": ["/opt/node-mounts/sandboxd", "--root-dir=/"], "args": []}
    container |= {"volumeMounts": [programs], "imagePullPolicy": "IfNotPresent"}
    container["ports"] = [{"name": "sandboxd-rest", "containerPort": 8080}]
    container["securityContext"]["readOnlyRootFilesystem"] = False
    del spec["securityContext"]["runAsUser"], spec["securityContext"]["runAsGroup"]
    copy = {"command": ["cp", "/usr/local/bin/sandboxd", "/opt/node-mounts/"], "volumeMounts": [programs]}
    spec |= {"initContainers": [spec["initContainers"][0] | copy], "volumes": [{"name": "programs", "emptyDir": {}}]}
    if with_packages:
        spec["volumes"].append({"name": "packages", "image": {"reference": PACKAGES.reference}})
        container["volumeMounts"].append({"name": "packages", "mountPath": "/mnt/datalayer/packages"})
        spec.pop("hostUsers", None)  # containerd does not map the IDs of an image volume
    return {"spec": spec}


@contextmanager
def applied(*objects):
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    kubectl("apply", "-f", "-", input=manifest)
    try:
        yield
    finally:
        kubectl("delete", "--ignore-not-found", "--wait=false", "-f", "-", input=manifest)


@contextmanager
def cold_pool(name, template):
    """Provides a pool without warm Pods, so that each claim starts one."""
    name = f"{POOL}-{name}"
    header = {"apiVersion": "extensions.agents.x-k8s.io/v1beta1", "metadata": {"name": name}}
    pool = header | {"kind": "SandboxWarmPool", "spec": {"replicas": 0, "sandboxTemplateRef": {"name": name}}}
    with applied(header | {"kind": "SandboxTemplate", "spec": {"podTemplate": template}}, pool):
        yield name


@contextmanager
def own_sandbox(name, **options):
    """Provides a sandbox of the SDK's own client, whose container runs an image."""
    with cold_pool(f"own-{name}", own_template(name, **options)) as pool, SandboxClient(CONNECTION) as sandboxes:
        claimed = []

        def claim():
            with suppress(SandboxTemplateNotFoundError, SandboxWarmPoolNotFoundError):  # the controller's cache lags
                claimed.append(sandboxes.create_sandbox(pool, NAMESPACE, 600))
            return claimed

        until(claim)
        yield claimed[0]


def compare_with_own_container(sandbox, own, workdir="/"):
    script = Path(__file__).with_name("ordinary.sh").read_text()
    expected, got = output(own, script, timeout=600, cwd=workdir), output(sandbox, script, timeout=600)
    assert got == expected, "\n".join(difflib.unified_diff(expected.splitlines(), got.splitlines()))
