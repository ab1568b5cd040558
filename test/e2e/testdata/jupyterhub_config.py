"""A hub with the values in values.yaml. It listens at $HUB, and $TOKEN is an admin's token."""

import os

from jupyterhub.auth import Authenticator
from jupyterhub.proxy import Proxy
from z2jh import load_values, spawner_config


class NoProxy(Proxy):
    """The test connects to the hub and the servers directly, which saves installing Node.js."""

    should_start = False

    async def add_route(self, routespec, target, data):
        pass

    async def delete_route(self, routespec):
        pass

    async def get_all_routes(self):
        return {}


class QueryAuthenticator(Authenticator):
    """Logs in at /hub/login?user=NAME&group=NAME, in place of an identity provider."""

    allow_all = auto_login = manage_groups = True

    async def authenticate(self, handler, data):
        return {"name": handler.get_argument("user"), "groups": handler.get_arguments("group")}


values = load_values("values.yaml")
c = get_config()
c.merge(spawner_config(values, os.environ["JUPYTER_IMAGE"], 1000))
# On a busy machine, a Pod that requests no CPU can take minutes to start Jupyter.
c.KubeSpawner.update(cpu_guarantee=0.3, http_timeout=600)
c.JupyterHub.update(
    spawner_class="kubespawner.KubeSpawner",
    authenticator_class=QueryAuthenticator,
    proxy_class=NoProxy,
    hub_bind_url=os.environ["HUB"],
    allow_named_servers=True,
    cleanup_servers=False,
    tornado_settings={"slow_spawn_timeout": 0},
    services=[{"name": "test", "api_token": os.environ["TOKEN"]}],
    load_roles=[{"name": "test", "services": ["test"], "scopes": ["admin:users", "admin:groups", "admin:servers"]}],
)
for code in values["hub"]["extraConfig"].values():
    exec(code)
