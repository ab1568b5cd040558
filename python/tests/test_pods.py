"""What a user learns about a Pod that does not run, from Python, the MountBinding and the CLI."""

import subprocess
from datetime import UTC, datetime, timedelta

import pytest
import yaml
from cluster import NAMESPACE, REPOSITORY, Cluster, Json, built, until
from test_client import add_claim

from node_mounts import Claim, Client, Empty, MountError, MountStatus, Status
from node_mounts._pods import MAX_QUOTE, pod_problem, recent_loss
from node_mounts.sandboxes._failures import has_lost_container

CASES = yaml.safe_load((REPOSITORY / "internal/k8s/podinfo/testdata/problems.yaml").read_text())
CRASH_LOOP, *_, EVICTED = (case for case in CASES if case.get("lasting"))


def pod_with(status: Json, *command: str) -> Json:
    return {"metadata": {}, "spec": {"containers": [{"name": "main", "command": list(command)}]}, "status": status}


def cli(cluster: Cluster, *arguments: str) -> str:
    command = [built("node-mounts"), *arguments, "--kubeconfig", cluster.kubeconfig_of("service")]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout


@pytest.mark.parametrize("case", CASES)
def test_python_names_the_same_causes_as_go(case: Json) -> None:
    problem = pod_problem(pod_with(case["status"]))
    assert (problem and str(problem)) == case.get("problem")
    assert bool(problem and problem.is_lasting) == case.get("lasting", False)


def test_only_the_launchers_last_error_is_quoted() -> None:
    def problem(message: str) -> str:
        status = {"containerStatuses": [{"name": "main", "state": {"terminated": {"exitCode": 2, "message": message}}}]}
        return str(pod_problem(pod_with(status, "/opt/node-mounts-sandbox", "runtime", "start")))

    assert problem("error: SECRET\nerror: no\x1b key\nhint: add one\n").endswith("status 2 (no key); add one")
    assert "SECRET" not in problem("sandboxd-token:SECRET")
    assert len(problem("error: " + "x" * 4000)) < 2 * MAX_QUOTE


@pytest.mark.parametrize(("restarts", "hours_ago", "is_lost"), [(1, 0, True), (1, 1, False), (0, 0, False)])
def test_a_recent_restart_is_reported_without_a_last_state(restarts: int, hours_ago: int, is_lost: bool) -> None:
    started = datetime.now(UTC) - timedelta(hours=hours_ago)
    container = {"name": "main", "restartCount": restarts, "state": {"running": {"startedAt": started.isoformat()}}}
    loss = recent_loss(pod_with({"containerStatuses": [container]}))
    assert ("the container main has restarted" in str(loss)) == is_lost


@pytest.mark.parametrize("state", [{"waiting": {"reason": "RunContainerError"}}, {"running": {}}])
def test_the_image_is_not_blamed_for_a_container_that_has_run_a_command(state: Json) -> None:
    end = {"exitCode": 128, "reason": "StartError", "message": "SECRET", "finishedAt": datetime.now(UTC).isoformat()}
    container = {"name": "main", "restartCount": 1, "state": state, "lastState": {"terminated": end}}
    loss = str(recent_loss(pod_with({"containerStatuses": [container]})))
    assert "memory limit" in loss
    assert "image" not in loss
    assert "SECRET" not in loss


EARLIER, PROCESS_START, LATER, FUTURE = (f"{year}-01-01T00:00:00Z" for year in (2020, 2021, 2022, 9999))
RUNNING = {"running": {"startedAt": EARLIER}}


def sandbox_pod(container_id: str, state: Json, phase: str = "Running", **metadata: str) -> Json:
    container = {"name": "main", "containerID": container_id, "state": state}
    return pod_with({"phase": phase, "containerStatuses": [container]}) | {"metadata": {"uid": "first"} | metadata}


@pytest.mark.parametrize(
    ("pod", "is_lost"),
    [
        pytest.param(sandbox_pod("a", RUNNING), False, id="unchanged"),
        pytest.param(sandbox_pod("a", {"running": {"startedAt": LATER}}), False, id="the node's clock is ahead"),
        pytest.param(sandbox_pod("b", RUNNING), False, id="restarted before the process"),
        pytest.param(sandbox_pod("a", {"terminated": {"finishedAt": EARLIER}}), False, id="outdated status"),
        pytest.param(sandbox_pod("a", RUNNING, deletionTimestamp=FUTURE), False, id="in the grace period"),
        pytest.param(sandbox_pod("a", RUNNING, deletionTimestamp=LATER), True, id="evicted from a lost node"),
        pytest.param(sandbox_pod("b", {"running": {"startedAt": LATER}}), True, id="restarted"),
        pytest.param(sandbox_pod("a", {"terminated": {"finishedAt": LATER}}), True, id="exited"),
        pytest.param(sandbox_pod("a", {"terminated": {"finishedAt": None}}, "Failed"), True, id="evicted by kubelet"),
        pytest.param(sandbox_pod("b", RUNNING, uid="second"), True, id="replaced"),
        pytest.param({}, True, id="deleted"),
    ],
)
def test_a_process_counts_as_lost_only_if_its_container_has_ended(pod: Json, is_lost: bool) -> None:
    assert has_lost_container(pod, sandbox_pod("a", RUNNING), datetime.fromisoformat(PROCESS_START)) == is_lost


@pytest.mark.parametrize(
    ("either", "case", "reason"),
    [("sync", CRASH_LOOP, "PodNotReady"), ("async", EVICTED, "NoPods")],
    indirect=["either"],
)
def test_a_failed_sandbox_names_its_cause_everywhere(served: Cluster, either: Client, case: Json, reason: str) -> None:
    metadata, owner = add_claim(served)
    name, problem = metadata["name"], case["problem"]
    claim = Claim(name, NAMESPACE)
    assert "has no Pod" in str(either.status(claim).problem)
    assert "has no Pod" in cli(served, "status", name)
    pod = served.add_pod(name=name, labels={"agents.x-k8s.io/claim-uid": metadata["uid"]}, ownerReferences=[owner])
    pod["status"] |= case["status"]
    served.call("PUT", f"/api/v1/namespaces/{NAMESPACE}/pods/{name}/status", pod)

    with pytest.raises(MountError) as failure:
        either.mount(claim, Empty("work"), user="ada")
    assert (failure.value.reason, failure.value.message) == ("PodFailed", f"{name}: {problem.partition(';')[0]}")
    until(lambda: problem in served.objects()[0]["status"]["conditions"][0]["message"])
    message = f"{name}: {problem}" if reason == "NoPods" else problem
    assert either.status(claim) == Status(name, problem, (MountStatus("work", "Pending", reason, message),))
    assert either.status(claim, user="grace").mounts == ()
    assert problem in cli(served, "status", f"sandboxclaim/{name}", "--no-agents")


def test_the_cli_shows_no_pod_that_the_claim_does_not_own(served: Cluster) -> None:
    claim, _ = add_claim(served)
    served.add_pod(name=claim["name"])
    assert "has no Pod" in cli(served, "status", f"sandboxclaim.extensions.agents.x-k8s.io/{claim['name']}")
