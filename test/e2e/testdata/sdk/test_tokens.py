"""Attempts to get a sandbox's token. test_features.py has the attempt from within another sandbox."""

import base64
import json
import os
import re
import subprocess

import pytest
import requests
from lab import OPTIONS, POOL, get, kubectl, output
from node_mounts import NodeMountsError
from node_mounts._api import Api
from node_mounts.sandboxes import SandboxClient


def readable_by_node_mounts():
    """Yields what any of the chart's accounts can read, if the attacker guesses the names of all objects."""
    everything = kubectl("get", "secrets,configmaps,pods", "-A", "-o", "json")
    for account in get("serviceaccounts", "-A", "-l", "app.kubernetes.io/managed-by=Helm")["items"]:
        user = "system:serviceaccount:{namespace}:{name}".format(**account["metadata"])
        allowed = kubectl("get", "--namespace=", "-f", "-", "-o", "json", "--as", user, input=everything, check=False)
        yield from json.loads(allowed)["items"]


def possible_secrets(o):
    if o["kind"] == "Secret":
        return {base64.b64decode(value).decode("latin-1") for value in o.get("data", {}).values()}
    if o["kind"] == "ConfigMap":
        return set(o.get("data", {}).values())
    return set(re.findall("[A-Za-z0-9+/]{32,}=*", json.dumps(o)))


def opens_as_key(sandbox, user, value):
    try:
        stolen = SandboxClient(**OPTIONS, token_key=value).get_sandbox(sandbox.claim_name)
        return output(stolen, "echo $API_KEY") == user.key
    except NodeMountsError as error:
        assert error.reason in ("Invalid", "TokenRefused")
        return False


def opens_as_token(address, value):
    headers = {"Authorization": f"Bearer {''.join(value.split())}"}
    return requests.get(f"http://{address}:24801/v1/files/", headers=headers).ok


def test_nothing_that_the_agent_or_a_controller_can_read_opens_a_sandbox(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    output(sandbox, "true")
    address = sandbox.get_pod_ip()
    assert opens_as_key(sandbox, ada, os.environ["NODE_MOUNTS_TOKEN_KEY"])
    assert opens_as_token(address, sandbox.connector.connection_config.auth_token.get_secret_value())

    stolen = {value: o["metadata"]["name"] for o in readable_by_node_mounts() for value in possible_secrets(o) if value}
    assert {f"{ada.name}-keys", sandbox.get_pod_name()} <= set(stolen.values())
    for value, source in stolen.items():
        assert not opens_as_key(sandbox, ada, value), source
        assert not opens_as_token(address, value), source


def test_a_pod_that_publishes_the_message_of_another_does_not_receive_its_token(sandboxes, monkeypatch):
    victim, attacker = sandboxes.create_sandbox(POOL), sandboxes.create_sandbox(POOL)
    copied = get("pod", victim.get_pod_name())["status"]["initContainerStatuses"]
    request = Api.request

    async def with_forged_status(*args, **options):
        """Stands in for a hostile kubelet. The real one would undo a change of the Pod's status at once."""
        response = await request(*args, **options)
        if "read_namespaced_pod" in args:
            response["status"]["initContainerStatuses"] = copied
        return response

    monkeypatch.setattr(Api, "request", with_forged_status)
    output(victim, "true")
    with pytest.raises(NodeMountsError, match="TokenRefused.*does not decrypt"):
        attacker.commands.run("true")


def test_a_missing_or_wrong_key_has_its_reason(sandboxes, monkeypatch):
    claim = sandboxes.create_sandbox(POOL).claim_name
    monkeypatch.delenv("NODE_MOUNTS_TOKEN_KEY")
    another = subprocess.check_output(["openssl", "genrsa", "2048"], text=True)
    public = get("configmap", "coding-agent.sandbox-token-key.pub")["data"]["key"]
    for key, problem in {None: "has no token key", another: "does not decrypt", public: "RSA private key"}.items():
        with pytest.raises(NodeMountsError, match=problem):
            SandboxClient(**OPTIONS, token_key=key).get_sandbox(claim).commands.run("true")
