"""Starts a user's server as the hub of Zero to JupyterHub does: spawn.py VALUES IMAGE USER UID [RUNTIME_CLASS].

VALUES is a file with values of its chart. KubeSpawner creates the Pod, and waits until it runs."""

import asyncio
import sys
from types import SimpleNamespace

import yaml
from kubespawner import KubeSpawner
from traitlets.config import Config

file, image, name, uid, *runtime_class = sys.argv[1:]
with open(file) as f:
    values = yaml.safe_load(f)
singleuser = values["singleuser"]

# As the chart's jupyterhub_config.py does it, with its defaults. There is no hub, so the server has a token.
config = Config(values["hub"]["config"])
config.KubeSpawner.update(
    namespace="jhub",
    image=image,
    cmd=["python3", "-m", "jupyter_server", "--ip=0.0.0.0", "--IdentityProvider.token=test"],
    uid=int(uid),
    fs_gid=100,
    extra_labels=singleuser["extraLabels"],
    environment=singleuser["extraEnv"],
    lifecycle_hooks=singleuser["lifecycleHooks"],
    volumes=singleuser["storage"]["extraVolumes"],
    volume_mounts=singleuser["storage"]["extraVolumeMounts"],
    init_containers=singleuser["initContainers"] + [{
        "name": "block-cloud-metadata",
        "image": image,
        "command": ["true"],
        "securityContext": {"privileged": True, "runAsUser": 0, "capabilities": {"add": ["NET_ADMIN"]}},
    }],
    extra_pod_config={"runtimeClassName": runtime_class[0]} if runtime_class else {},
)


async def main():
    user = SimpleNamespace(name=name, id=1, url=f"/user/{name}/")
    hub = SimpleNamespace(public_host="", url="http://hub/", base_url="/hub/", api_url="http://hub/hub/api")
    await KubeSpawner(_mock=True, config=config, user=user, hub=hub).start()


asyncio.run(main())
