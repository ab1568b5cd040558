"""Reaches the Deployment of examples/service, as its users do."""

import json
import re
import subprocess
from contextlib import contextmanager
from os import environ

import requests
from lab import get, kubectl

IN_ITS_NAMESPACE = "--namespace=coding-agent"
DEPLOYMENT = "deployment/conversations"


def replicas():
    """Returns the Pods that are ready, by name."""
    pods = get("pods", IN_ITS_NAMESPACE, "--selector=app=conversations")["items"]
    ready = [pod for pod in pods if any(c["ready"] for c in pod["status"].get("containerStatuses", []))]
    return {pod["metadata"]["name"]: pod for pod in ready if "deletionTimestamp" not in pod["metadata"]}


def deploy(**variables):
    kubectl("set", "env", IN_ITS_NAMESPACE, DEPLOYMENT, *(f"{name}={value}" for name, value in variables.items()))
    kubectl("rollout", "status", IN_ITS_NAMESPACE, DEPLOYMENT, "--timeout=5m")


@contextmanager
def forwarded(command):
    """Runs a `kubectl port-forward`, and yields its URL."""
    env = environ | {"KUBECONFIG": environ["ADMIN_KUBECONFIG"]}
    with subprocess.Popen(command.split(), env=env, stdout=subprocess.PIPE, text=True) as process:
        try:
            if not (port := re.search(r":(\d+) ->", process.stdout.readline())):
                raise requests.ConnectionError(f"{command} has failed")
            yield f"http://localhost:{port[1]}"
        finally:
            process.kill()


def call(replica, user, method, path, body=None):
    """Each call gets its own forward, because kubectl ends all connections when one of them is refused."""
    with forwarded(f"kubectl port-forward {IN_ITS_NAMESPACE} {replica} :8000") as url:
        params = {"user": user.name}
        return requests.request(method, f"{url}/conversations{path}", params=params, json=body, timeout=600)


def body_of(response):
    """Merges the lines of a turn's stream into one object."""
    *outputs, last = map(json.loads, response.text.split("\n")[:-1] or [response.text])
    is_stream = response.headers["Content-Type"] == "application/x-ndjson"
    return last | {"output": "".join(line["output"] for line in outputs)} if is_stream else last
