"""What can go wrong with a root, and the changes that its page offers."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from k8s_agent_sandbox.exceptions import SandboxNotReadyError
from lab import KEYS, POOL, claims, get, kubectl, output, until
from node_mounts import (
    CheckpointNotFoundError,
    Client,
    Empty,
    InvalidArgumentError,
    NodeMountsError,
    PolicyDeniedError,
    Root,
    Secret,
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
    sandbox.rewind(good)
    assert output(sandbox, "cat file; grep -c db.test /etc/hosts") == "work\n1"


def test_a_rewind_does_not_move_if_that_would_lose_something(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of(keep_last=3), Empty("scratch", size="64Mi"))
    output(sandbox, "echo only copy >/mnt/datalayer/scratch/file; echo 1 >state")
    first = sandbox.checkpoint()
    output(sandbox, "echo 2 >state")
    second = sandbox.checkpoint()
    start_daemon(sandbox)
    pod = sandbox.get_pod_name()
    with pytest.raises(WorkspaceBusyError, match="sleep.*the copy at scratch"):
        sandbox.rewind(second)
    sandbox.unmount("scratch")
    with pytest.raises(WorkspaceBusyError, match="the copy at scratch"):
        sandbox.rewind(second)
    Client(policy="coding-agent", namespace=sandbox.namespace).discard(sandbox, "scratch", user=ada.name)
    with pytest.raises(WorkspaceBusyError, match="could displace"):
        sandbox.rewind(first)
    with pytest.raises(CheckpointNotFoundError):
        sandbox.rewind(1000)

    output(sandbox, "killall sleep")
    until(lambda: "sleep" not in output(sandbox, "ps -o comm"))
    sandbox.rewind(first)
    assert output(sandbox, "cat state /etc/hostname") == f"1\n{pod}"


def test_a_rewind_does_not_move_away_from_a_volume_of_the_pod(sandboxes, ada):
    template = pod_template()
    template["spec"]["volumes"].append({"name": "results", "emptyDir": {}})
    template["spec"]["containers"][0]["volumeMounts"].append({"name": "results", "mountPath": "/results"})
    with cold_pool("results", template) as pool:
        sandbox = create(sandboxes, ada, root_of(), pool=pool)
        good = sandbox.checkpoint("nothing yet")
        start_daemon(sandbox)
        with pytest.raises(WorkspaceBusyError, match="its volume results"):
            sandbox.rewind(good)
        sandbox.terminate()


def test_a_promotion_moves_and_keeps_the_temporary_workspaces(sandboxes, ada):
    scratch = Workspace("scratch", size="16Mi", temporary=True)
    sandbox = create(sandboxes, ada, scratch, Root(image=image("tiny"), size="64Mi", temporary=True))
    fork = sandbox.fork()
    output(fork, "echo forked | tee state >/mnt/datalayer/scratch/file")
    good = fork.checkpoint()
    start_daemon(fork)
    fork.rewind(good)
    output(sandbox, "echo own >/mnt/datalayer/scratch/file")
    start_daemon(sandbox)
    pod = sandbox.get_pod_name()
    with pytest.raises(InvalidArgumentError, match="is not a fork of"):
        sandbox.promote(sandbox)
    assert sandbox.get_pod_name() == pod

    sandbox.promote(fork)
    assert sandbox.get_pod_name() != pod
    sandboxes.get_sandbox(sandbox.claim_name).mount(scratch)
    assert output(sandbox, "cat state /mnt/datalayer/scratch/file") == "forked\nown"
    sandbox.terminate()
    fork.terminate()
    assert ada.workspaces() == set()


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


def start_move(threads, sandbox, checkpoint):
    """Returns once the rewind has deleted the claim."""
    start_daemon(sandbox)
    uid = get("sandboxclaim", sandbox.claim_name)["metadata"]["uid"]
    rewind = threads.submit(sandbox.rewind, checkpoint)
    until(lambda: rewind.done() or uid not in str(claims()))
    return rewind


def test_a_move_delays_commands_and_leaves_a_failed_mount_behind(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of())
    good = sandbox.checkpoint("nothing yet")
    output(sandbox, "touch mistake")
    kubectl("annotate", "sandboxclaim", sandbox.claim_name, "example.org/ticket=7")
    with pytest.raises(PolicyDeniedError):
        sandbox.mount(Secret("other", "not-allowed"))
    with ThreadPoolExecutor() as threads:
        rewind = start_move(threads, sandbox, good)
        assert output(sandbox, "ls", timeout=300) == "VERSION"
        rewind.result()
    assert claims()[0]["metadata"]["annotations"]["example.org/ticket"] == "7"


def test_a_mount_that_fails_in_the_next_pod_does_not_hide_the_rewind(sandboxes, ada):
    sandbox = create(sandboxes, ada, KEYS, root_of())
    good = sandbox.checkpoint("nothing yet")
    output(sandbox, "touch mistake")
    with ThreadPoolExecutor() as threads:
        kubectl("delete", "secret", f"{ada.name}-keys")
        with pytest.raises(NodeMountsError, match="(?s)SecretRefused.*The rewind has happened"):
            start_move(threads, sandbox, good).result()
    sandbox.unmount("keys")
    assert output(sandbox, "ls") == "VERSION"


def test_a_move_does_not_undo_a_termination(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of())
    with ThreadPoolExecutor() as threads:
        rewind = start_move(threads, sandbox, sandbox.checkpoint("nothing yet"))
        sandbox.terminate()
        assert isinstance(rewind.exception(), SandboxNotReadyError | NodeMountsError | None)
    assert claims() == []


def test_a_rewind_moves_although_the_pool_is_empty(sandboxes, ada):
    with cold_pool("empty", pod_template()) as pool:
        sandbox = create(sandboxes, ada, root_of(), pool=pool)
        good = sandbox.checkpoint("nothing yet")
        output(sandbox, "touch mistake /run/old-pod")
        start_daemon(sandbox)
        sandbox.rewind(good)
        assert output(sandbox, "ls . /run") == ".:\nVERSION\n\n/run:\ndb\nlock"
        sandbox.terminate()


def test_a_root_survives_a_restart_of_the_container_and_an_eviction(sandboxes, ada):
    sandbox = create(sandboxes, ada, root_of())
    pod = sandbox.get_pod_name()
    output(sandbox, "echo work >file; mv /etc /old-etc")
    with pytest.raises(RuntimeError):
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
    del spec["initContainers"][0], container["readinessProbe"], container["livenessProbe"]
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
