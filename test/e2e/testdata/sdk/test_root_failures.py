"""What can go wrong with a root, and the changes that its page offers."""

import pytest
from lab import KEYS, POOL, claims, get, kubectl, output, until
from node_mounts import (
    Client,
    Empty,
    NodeMountsError,
    Root,
    Workspace,
    WorkspaceBusyError,
)
from roots import (
    IS_GVISOR,
    applied,
    cold_pool,
    compare_with_own_container,
    create,
    image,
    own_sandbox,
    pod_template,
    root_of,
    start_daemon,
)


def restarts(pod):
    return get("pod", pod)["status"]["containerStatuses"][0]["restartCount"]


def test_a_root_without_programs_is_rewound(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of())
    output(sandbox, "echo work >file")
    good = sandbox.checkpoint()
    start_daemon(sandbox)
    sandbox.commands.run("rm -rf /bin /etc /root /srv /tmp /var /.node-mounts/root/.n*/*")
    assert [process.command for process in sandbox.rewind(good, stop_processes=True).stopped] == ["sleep 1000"]
    assert output(sandbox, "cat file; grep -c db.test /etc/hosts") == "work\n1"


def test_a_promotion_ends_the_processes_of_all_users_and_keeps_the_other_mounts(sandboxes, ada):
    sandbox = create(sandboxes, ada, Root(image=image("tiny"), size="64Mi", temporary=True))
    fork = sandbox.fork()
    output(fork, "echo forked >state")
    sandbox.mount(Empty("scratch", size="16Mi"))
    output(sandbox, "echo only copy >/mnt/datalayer/scratch/file")
    daemons = [int(output(sandbox, "sleep 1000 & echo $!", cwd="/run", run_as=user)) for user in ("root", "db")]
    assert [process.pid for process in sandbox.promote(fork, stop_processes=True).stopped] == daemons
    assert output(sandbox, "cat state /mnt/datalayer/scratch/file") == "forked\nonly copy"
    assert restarts(sandbox.get_pod_name()) == 0


def test_a_workspace_beside_the_root_loses_only_its_own_processes(sandboxes, ada):
    sandbox = create(sandboxes, ada, ada.app, root_of())
    good = sandbox.checkpoint("nothing yet", target="app")
    inside, outside = (output(sandbox, "sleep 1000 & echo $!", cwd=cwd, run_as="db") for cwd in ("/mnt/datalayer/app", "/"))
    assert [process.pid for process in sandbox.rewind(good, stop_processes=True).stopped] == [int(inside)]
    assert output(sandbox, "pidof sleep") == outside


def test_a_rewind_without_the_sdk_is_refused_or_cuts_a_busy_root_off(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of())
    good = sandbox.checkpoint("nothing yet")
    start_daemon(sandbox, "sh -c 'while echo bad >mistake; do read -r line </proc/uptime; sleep 0.01; done'")
    client = Client(policy="coding-agent", namespace=sandbox.namespace)
    if IS_GVISOR:
        client.rewind("tiny", good, user=ada.name)
    else:
        with pytest.raises(WorkspaceBusyError):
            client.rewind("tiny", good, user=ada.name)
    files = output(sandbox, "grep -q db.test /etc/hosts && ls", timeout=180).split()
    assert files == (["VERSION"] if IS_GVISOR else ["VERSION", "mistake"])


def test_a_root_survives_a_restart_of_the_container_and_an_eviction(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of())
    pod = sandbox.get_pod_name()
    output(sandbox, "echo work >file; mv /etc /old-etc")
    with pytest.raises(NodeMountsError, match="CommandInterrupted"):
        sandbox.commands.run("killall -9 sandboxd; sleep 100")
    until(lambda: restarts(pod) == 1)
    assert output(sandbox, "cat file; grep -c db.test /etc/hosts; test ! -e /etc/passwd", timeout=180) == "work\n1"
    output(sandbox, "echo temporary >/tmp/file")
    kubectl("delete", "pod", pod)
    assert output(sandbox, "cat file /tmp/file; echo $FLAVOR; grep -c db.test /etc/hosts", timeout=180) == "work\ntemporary\ntiny\n1"


@pytest.mark.parametrize("pod_user", [0] if IS_GVISOR else [70])  # gVisor needs a Pod of root
def test_another_user_gets_a_copy_of_a_snapshot_with_the_images_owners(sandboxes, ada, pod_user):
    origin = create(sandboxes, ada, root_of())
    output(origin, "echo root >/etc/sudoers; chmod 440 /etc/sudoers")
    snapshot = Client(policy="coding-agent", namespace=origin.namespace).snapshot(origin, "rootfs", user=ada.name)
    template = pod_template()
    template["spec"]["securityContext"] |= {"runAsUser": pod_user, "runAsGroup": pod_user}
    with cold_pool("db", template) as pool:
        copy = create(sandboxes, ada, Root(snapshot=snapshot.name), pool=pool)
        assert (
            output(copy, "id -un; echo $HOME; stat -c %u /etc/sudoers; touch /tmp/a", run_as="db")
            == "db\n/var/db\n0"
        )
        assert "Permission denied" in copy.commands.run("cat /etc/sudoers", run_as="db").stderr
        copy.terminate()


def test_what_is_no_root_is_refused(sandboxes, ada):
    with pytest.raises(NodeMountsError, match="(?s)InvalidSource.*copy of an image"):
        create(sandboxes, ada, Workspace("rootfs", "empty", size="64Mi"))
    template = pod_template()
    template["spec"]["containers"][0]["image"] = "docker.io/datalayer/node-mounts-sandbox:test"
    container = template["spec"]["containers"][0]
    container["command"] = ["/.node-mounts/volumes/programs/node-mounts-sandbox", *container.pop("args")[1:]]
    container["command"] = [argument.replace("/.node-mounts", "/opt") for argument in container["command"]]
    for mount in container["volumeMounts"]:
        mount["mountPath"] = mount["mountPath"].replace("/.node-mounts", "/opt")
    with cold_pool("plain", template) as pool, pytest.raises(NodeMountsError, match="RootUnusable.*the root image"):
        create(sandboxes, ada, root_of(), pool=pool)
    assert claims() == []


# What the launcher advises for each mistake in a Pod's spec and its container.
MISTAKES = {"readOnlyRootFilesystem: true": lambda _, c: c["securityContext"].pop("readOnlyRootFilesystem")}
if IS_GVISOR:
    MISTAKES["set runAsUser: 0"] = lambda spec, _: spec["securityContext"].update(runAsUser=70)
    MISTAKES["remove readOnly"] = lambda _, c: c["volumeMounts"][0].update(readOnly=True)
else:
    MISTAKES["set hostUsers: false"] = lambda spec, _: spec.pop("hostUsers")


@pytest.mark.parametrize("advice", MISTAKES)
def test_a_pod_that_could_get_no_root_does_not_start(advice):
    pod = pod_template() | {"apiVersion": "v1", "kind": "Pod"}
    pod["metadata"]["name"] = name = f"{POOL}-mistake-{list(MISTAKES).index(advice)}"
    MISTAKES[advice](pod["spec"], pod["spec"]["containers"][0])
    with applied(pod):
        until(lambda: advice in str(get("pod", name)["status"]))


def test_the_pods_volumes_keep_their_paths_and_their_flags(sandboxes, ada):
    template = pod_template()
    container = template["spec"]["containers"][0]
    template["spec"]["volumes"].append({"name": "results", "emptyDir": {}})
    container["securityContext"]["allowPrivilegeEscalation"] = False
    container["volumeMounts"] += [
        {"name": "public-key", "mountPath": "/etc/settings"},
        {"name": "public-key", "mountPath": "/srv/app/conf/key.pem", "subPath": "key"},
        {"name": "results", "mountPath": "/tmp"},
        {"name": "results", "mountPath": "/var/run/results", "readOnly": True},
    ]
    with cold_pool("volumes", template) as pool:
        sandbox = create(sandboxes, ada, root_of(), pool=pool)
        empty = sandbox.checkpoint("nothing yet")
        output(sandbox, "echo kept >/tmp/file; cp /bin/busybox /su; chmod 4755 /su")
        assert sandbox.commands.run("/su -c id", run_as="db").stdout == ""
        sandbox.rewind(empty)
        assert output(sandbox, "grep -q KEY conf/key.pem && cmp conf/key.pem /etc/settings/key && cat /run/results/file") == "kept"
        attack = "mount -o remount,rw,bind /run/results; touch /run/results/new"
        assert "Read-only" in sandbox.commands.run(f"{attack}; unshare -Urm sh -c '{attack}'").stderr
        assert output(sandbox, "ls /tmp") == "file"
        sandbox.terminate()


def test_an_image_with_a_user_behaves_as_in_its_own_container(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of("models"))
    with own_sandbox("models") as own:
        compare_with_own_container(sandbox, own)
    pod = sandbox.get_pod_name()
    sandbox.rewind(sandbox.checkpoint())
    assert (sandbox.get_pod_name(), restarts(pod)) == (pod, 0)


def test_a_root_survives_a_restart_of_the_agent_and_a_new_size(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of())
    pod = sandbox.get_pod_name()
    output(sandbox, "echo 1 >/state")
    good = sandbox.checkpoint()
    [agent] = [p["metadata"] for p in get("pods", "-A")["items"] if p["spec"].get("hostPID")]
    kubectl("delete", "pod", "-n", agent["namespace"], agent["name"])
    output(sandbox, "echo 2 >/state")
    sandbox.mount(KEYS, timeout=300)
    assert output(sandbox, "echo $(cat /state) $API_KEY") == f"2 {ada.key}"
    if not IS_GVISOR:  # its cache would hold the keys
        sandbox.unmount("keys")
    start_daemon(sandbox)
    try:
        sandbox.mount(root_of(size="128Mi"))
    except NodeMountsError as error:  # a node without CAP_SYS_RESOURCE mounts it again too, but with the old size
        if error.reason != "NotGrown":
            raise
    assert "db.test" in output(sandbox, "cat /proc/$(pidof sleep)/cwd/../../etc/hosts")
    assert output(sandbox, "killall sleep && cat /state") == "2"
    until(lambda: "sleep" not in output(sandbox, "ps -o comm"))
    sandbox.rewind(good)
    assert (output(sandbox, "cat /state /etc/hostname"), restarts(pod)) == (f"1\n{pod}", 0)


def test_a_pod_without_the_sdk_gets_its_root_and_a_token(ada):
    pod = pod_template() | {"apiVersion": "v1", "kind": "Pod"}
    pod["metadata"]["name"] = name = f"{POOL}-no-sdk"
    spec = pod["spec"]
    container = spec["containers"][0]
    del container["readinessProbe"], container["livenessProbe"]
    spec["initContainers"][0]["command"] = ["node-mounts-sandbox", "wait"]
    container["args"] = ["node-mounts-sandbox", "exec", "--", "sh", "-c", "echo started in $PWD; exec sleep 1000"]
    spec |= {"automountServiceAccountToken": True, "terminationGracePeriodSeconds": 600}
    with applied(pod):
        kubectl("wait", "--for=condition=Ready", "--timeout=3m", f"pod/{name}")
        mounts = Client(policy="coding-agent", namespace=get("pod", name)["metadata"]["namespace"])
        mounts.mount(name, root_of(), user=ada.name)
        until(lambda: "started in /srv/app" in kubectl("logs", name))
        kubectl("exec", name, "--", "test", "-s", "/var/run/secrets/kubernetes.io/serviceaccount/token")
        kubectl("delete", "pod", name, "--timeout=3m")  # so SIGTERM has reached the application
