"""Runs a first command with a user's key and workspace. docs/operations/production.md sets up the cluster for it."""

from node_mounts import Client, Secret, Workspace
from node_mounts.sandboxes import SandboxClient

POLICY = "coding-agent"
NAMESPACE = "datalayer-runtimes"

with Client(policy=POLICY, namespace=NAMESPACE) as client:
    client.set_secret("$(user)-keys", {"API_KEY": "example"}, user="ada")

mounts = [Secret("keys", "$(user)-keys"), Workspace("app", "app", size="256Mi")]
with SandboxClient(policy=POLICY, namespace=NAMESPACE) as sandboxes:
    # A new pool must first pull its image.
    sandbox = sandboxes.create_sandbox("assistants", user="ada", mounts=mounts, sandbox_ready_timeout=600)
    print(sandbox.commands.run('echo "working in $PWD, ${API_KEY:+with a key}" | tee hello').stdout, end="")
