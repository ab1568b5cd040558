"""A claim's name is predictable and is used again, so a call can meet another client's claim, mounts and files."""

import json

import pytest
from lab import KEYS, NAMESPACE, OPTIONS, POOL, edit_sandbox, get, kubectl, output, until
from node_mounts import Client, Empty, NodeMountsError, Workspace, WorkspaceRequiredError, WorkspaceWarning
from node_mounts._scope import OWNER_LABEL
from node_mounts.sandboxes import SandboxClient

COPY = Empty("copy", size="16Mi")


@pytest.mark.parametrize("call", ["get_sandbox", "mount"])
def test_a_forged_claim_gets_no_keys(sandboxes, ada, call):
    sandbox = sandboxes.create_sandbox(POOL, **ada.call)
    name = sandbox.claim_name
    genuine = get("sandboxclaim", name)
    sandbox.suspend()
    forged = genuine | {"metadata": {"name": name}, "status": {}}
    uid = kubectl("create", "-f", "-", "-o", "jsonpath={.metadata.uid}", input=json.dumps(forged))
    if call == "get_sandbox":
        with pytest.raises(NodeMountsError, match="PolicyDenied.*another client has created"):
            SandboxClient(**OPTIONS, **ada.call).get_sandbox(name).resume()
    else:
        with Client(policy="coding-agent", namespace=NAMESPACE) as mounts, pytest.raises(NodeMountsError, match="replaced"):
            mounts.mount(sandbox, KEYS, user=ada.name)
    assert get("mountbindings", "-l", f"{OWNER_LABEL}={uid}")["items"] == []
    kubectl("delete", "sandboxclaim", name)


def test_another_services_binding_cannot_have_a_workspace_purged(sandboxes, ada):
    sandbox = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[Workspace("kept", "kept", size="16Mi", temporary=True), ada.app])
    sandbox.unmount("kept")
    metadata = {"name": ada.name, "labels": {OWNER_LABEL: get("sandboxclaim", sandbox.claim_name)["metadata"]["uid"]}}
    entry = {"target": "bait", "workspace": {"name": ada.object_name("kept")}}
    spec = {"policy": "rival", "user": "eve", "pods": {"sandboxClaim": sandbox.claim_name}, "mounts": [entry]}
    binding = {"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "MountBinding", "metadata": metadata, "spec": spec}
    kubectl("create", "-f", "-", input=json.dumps(binding))
    sandbox.terminate()
    kubectl("delete", "mountbinding", ada.name, "--ignore-not-found")
    assert ada.workspaces() == {"app", "kept"}


def test_a_wake_does_not_join_a_pod_with_keys_that_it_has_not_asked_for(sandboxes, ada):
    without_keys = SandboxClient(**OPTIONS, idle_timeout=3600).create_sandbox(POOL, user=ada.name, mounts=[ada.app])
    without_keys.suspend()
    new = sandboxes.create_sandbox(POOL, **ada.call)
    with pytest.raises(NodeMountsError, match="TargetTaken: keys"):
        without_keys.commands.run("touch ran")
    assert output(new, "ls") == ""
    assert output(sandboxes.create_sandbox(POOL, user=ada.name, mounts=[ada.app], replace=True), "echo $API_KEY") == ""
    without_keys.terminate()


def test_no_process_keeps_the_keys_of_an_omitted_secret_whose_mount_has_failed(sandboxes, ada):
    output(sandboxes.create_sandbox(POOL, **ada.call), "sleep 1000 >/dev/null 2>&1 &")
    kubectl("label", "secret", f"{ada.name}-keys", "mounts.datalayer.io/mountable-")
    until(lambda: "Failed" in kubectl("get", "mountbindings", "-o", "jsonpath={.items[*].status.mounts[*].state}"))
    without_keys = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[ada.app], replace=True)
    assert ada.key not in without_keys.commands.run("cat /proc/*/environ").stdout


def test_suspend_keeps_the_copy_of_a_later_call(sandboxes, ada):
    old = SandboxClient(**OPTIONS).create_sandbox(POOL, **ada.call)
    old.suspend()
    new = sandboxes.create_sandbox(POOL, user=ada.name, mounts=[COPY, ada.app])
    output(new, "touch ../copy/work")
    with pytest.raises(WorkspaceRequiredError):
        old.suspend()
    assert output(new, "ls ../copy") == "work"


def test_a_call_that_needs_another_pod_reports_the_lost_copies(sandboxes, ada):
    sandboxes.create_sandbox(POOL, user=ada.name, mounts=[KEYS, COPY, Empty("omitted", size="16Mi"), ada.app])
    with pytest.warns(WorkspaceWarning, match="ChangesLost: copy"), pytest.warns(match="ChangesLost: omitted"):
        sandboxes.create_sandbox(POOL, user=ada.name, mounts=[COPY, ada.app], replace=True)


def test_a_call_that_needs_another_pod_deletes_no_volumes(sandboxes, ada):
    name = sandboxes.create_sandbox(POOL, **ada.call).claim_name
    # A Pod that had this volume from its start would need a provisioner.
    volume = {"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}}
    edit_sandbox(name, volumeClaimTemplates=json.dumps([volume]))
    with pytest.raises(NodeMountsError, match="would delete the volumes"):
        sandboxes.create_sandbox(POOL, user=ada.name, mounts=[ada.app], replace=True)
    assert "volumeClaimTemplates" in get("mountbinding", name)["spec"]["sandbox"]
