"""Runs the table in clients.yaml with the CLI, the Go client and this package."""

import json
import os
import re
import secrets
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import permutations
from pathlib import Path

import pytest
import yaml
from agent import UNKNOWN_COMMIT, Agent, read_head, save_files, workspace_directory
from cluster import NAMESPACE, Cluster, Json, built, until
from kubernetes import config
from repository import URL, Repository
from test_client import add_claim

from node_mounts import Checkpoint, Claim, Client, Home, NodeMountsError, ObjectName, Workspace

POLICY = "assistants"
HOME = "home/users/$(user)"
HISTORY_ACTIONS = ("save", "rewind", "fork", "promote", "pin", "unpin", "snapshot", "drop")
# The fields of a template's history, each with its flag and its argument.
KEEP = {
    "keepLast": ("--keep-last", "keep_last"),
    "keepDaily": ("--keep-daily", "keep_daily"),
    "budget": ("--history-budget", "history_budget"),
}


@dataclass
class World:
    """The Pods and the workspace of one case."""

    cluster: Cluster
    repository: Repository
    monkeypatch: pytest.MonkeyPatch
    stack: ExitStack
    name: str = field(default_factory=lambda: "ws-" + secrets.token_hex(4))
    agents: dict[str, Agent] = field(default_factory=dict)  # by the Pod's name in the table
    noted: dict[str, Json] = field(default_factory=dict)  # the checkpoints, by note, also after they are dropped

    def agent(self, step: Json) -> Agent:
        pod = step.get("pod", "one")
        if pod not in self.agents:
            metadata: Json = {}
            if pod == "claimed":
                claim, owner = add_claim(self.cluster)
                labels = {"agents.x-k8s.io/claim-uid": claim["uid"]}
                metadata = {"name": claim["name"], "labels": labels, "ownerReferences": [owner]}
            self.agents[pod] = self.stack.enter_context(Agent(self.cluster, self.cluster.add_pod(**metadata)))
        return self.agents[pod]

    def kubeconfig(self, step: Json) -> str:
        return self.cluster.kubeconfig_of(step.get("user", "ada"))

    @property
    def fork(self) -> str:
        return self.name + "-fork"

    def name_in(self, step: Json) -> str:
        if step.get("of") == "fork":
            return self.fork
        return self.name + "-typo" if step.get("typo") else self.name

    @property
    def commits(self) -> dict[str, str]:
        return {"first": self.repository.first, "unknown": UNKNOWN_COMMIT}

    def ref(self, template: Json) -> str | None:
        return self.commits[template["commit"]] if "commit" in template else template.get("revision")

    def state(self) -> Json | None:
        response = self.cluster.http("GET", self.cluster.path("workspaces", self.name))
        if response.status == 404:
            return None
        o = response.json()
        assert "ownerReferences" not in o["metadata"]
        bases = {commit: name for name, commit in self.commits.items()}
        pods = {agent.pod: name for name, agent in self.agents.items()}
        return {
            "base": bases.get(o["spec"].get("git", {}).get("commit"), "empty"),
            "owner": o["spec"].get("author", {}).get("name"),
            "size": o["status"].get("size"),
            "pod": pods.get(o["status"].get("podName")),
            "saved": "savedAt" in o["status"],
            "adopted": "adopted" in o["status"],
            "keep": o["spec"].get("history"),
            "pins": len(o["spec"].get("pins", [])),
            "forks": len(o["status"].get("forks", [])),
        }

    def checkpoints(self) -> list[Json]:
        kept: list[Json] = read_head(workspace_directory(self.cluster, ObjectName(self.name)))["checkpoints"]
        self.noted |= {c["note"]: c for c in kept if "note" in c}
        return kept

    def checkpoint(self, note: str) -> Json:
        return {"number": 1000, "root": "sha256:" + "0" * 64} if note == "unknown" else self.noted[note]

    def history(self) -> list[str]:
        kept = self.checkpoints()
        rewinds = {c["number"]: f"back to {note}" for note, c in self.noted.items()}
        return [
            "promoted" if "promoted_from" in c else c.get("note") or rewinds.get(c.get("rewound_to"), "-") for c in kept
        ]

    def retained(self) -> list[Json]:
        return [o for o in self.cluster.objects("retaineddata") if o["data"]["name"] == self.name]


def delete_workspace(w: World) -> None:
    w.cluster.call("DELETE", w.cluster.path("workspaces", w.name))
    until(lambda: w.state() is None)
    until(lambda: all(o["status"]["conditions"][0]["reason"] == "WorkspaceNotFound" for o in w.cluster.objects()))


def remove_git(w: World) -> None:
    w.monkeypatch.setenv("PATH", str(w.repository.directory))


def move_branch(w: World) -> None:
    w.repository.commit()


def fill_disk(w: World) -> None:
    w.agents["one"].can_grow = False


def work(w: World) -> None:
    save_files(w.cluster, ObjectName(w.name), notes=secrets.token_hex())


def work_in_fork(w: World) -> None:
    save_files(w.cluster, ObjectName(w.fork), fix=secrets.token_hex())


ACTIONS = {
    "work": work,
    "work in the fork": work_in_fork,
    "delete the workspace": delete_workspace,
    "remove git": remove_git,
    "move the branch": move_branch,
    "fill the node's disk": fill_disk,
}

# A client runs the action of a step, and returns the reason of its failure.
Runner = Callable[[World, Json], str | None]


def run_program(program: str, w: World, step: Json, *args: str) -> str | None:
    env = os.environ | {"KUBECONFIG": w.kubeconfig(step)}
    result = subprocess.run([built(program), *args], env=env, capture_output=True, text=True, timeout=180)
    print(args, result.stdout, result.stderr)
    if result.returncode == 0:
        return None
    if code := re.search(r"^error: .*NODE_MOUNT_GATEWAY_(\w+)", result.stderr, re.MULTILINE):  # the node's own report
        return code[1].title().replace("_", "")
    reason = re.search(r"^error: (\w+): ", result.stderr, re.MULTILINE)
    return reason[1] if reason else result.stderr


def history_action(step: Json) -> tuple[str, str] | None:
    return next(((action, step[action]) for action in HISTORY_ACTIONS if action in step), None)


def history_arguments(w: World, step: Json, action: str, note: str) -> list[str]:
    if action == "save":
        return ["save", w.name, f"--note={note}"]
    if action == "promote":
        return ["promote", w.fork, f"--force={note == 'force'}"]
    if note == "all":
        return ["drop-history", w.name]
    number = str(w.checkpoint(note)["number"])
    return {
        "rewind": ["rewind", w.name, number],
        "fork": ["fork", w.name, w.agent(step).pod, f"--checkpoint={number}", f"--name={w.fork}"],
        "pin": ["pin", w.name, number],
        "unpin": ["unpin", w.name, number],
        "snapshot": ["snapshot", "--workspace", w.name, f"--checkpoint={number}"],
        "drop": ["drop-history", w.name, f"--before={number}"],
    }[action]


def cli(w: World, step: Json) -> str | None:
    def run(command: str, *args: str) -> str | None:
        return run_program("node-mounts", w, step, command, w.agent(step).pod, *args, "--wait", "--timeout=2m")

    if action := history_action(step):
        policy = [f"--policy={POLICY}"] if action[0] == "snapshot" else []
        return run_program("node-mounts", w, step, *history_arguments(w, step, *action), *policy)
    if "delete" in step:
        retain = ["--retain"] if step["delete"] == "retain" else []
        return run_program("node-mounts", w, step, "delete", "workspace", w.name_in(step), *retain)
    if "purge" in step:
        return run_program("node-mounts", w, step, "retained", "purge", w.name)
    if "unmount" in step:
        return run("revoke", step["unmount"])
    for target in step.get("with", []):
        assert run("grant", f"--policy={POLICY}", f"--source={HOME}", f"--target={target}") is None
    template = step["mount"]
    flags = [f"--{key}={template[key]}" for key in ("size", "snapshot", "temporary") if key in template]
    flags += [f"{flag}={template[key]}" for key, (flag, _) in KEEP.items() if key in template]
    if ref := w.ref(template):
        flags += ["--kind=git", f"--source={URL}", f"--revision={ref}"]
    if template.get("empty"):
        flags.append("--kind=empty")
    return run("grant", f"--policy={POLICY}", f"--workspace={w.name_in(step)}", "--target=work", *flags)


def go(w: World, step: Json) -> str | None:
    author = None if step.get("user") == "service" else {"name": "ada"}
    access = {"policy": POLICY, "author": author}
    if action := history_action(step):
        name, note = action
        number = 0 if name in ("save", "promote") or note == "all" else w.checkpoint(note)["number"]
        call = {
            "action": name,
            "note": note,
            "number": number,
            "pod": w.agent(step).pod,
            "fork": w.fork,
            "force": note == "force",
            "access": access,
        }
        return run_program("clients", w, step, "change", w.name, json.dumps(call))
    if "delete" in step:
        return run_program("clients", w, step, "delete", w.name_in(step), step["delete"])
    if "purge" in step:
        return run_program("clients", w, step, "purge", w.name)
    pod = w.agent(step).pod
    if "unmount" in step:
        return run_program("clients", w, step, "unmount", pod, step["unmount"])
    given = step["mount"]
    template: Json = {"size": given.get("size"), "history": {key: given[key] for key in KEEP if key in given}}
    template["temporary"] = given.get("temporary")
    if ref := w.ref(given):
        template["git"] = {"url": URL, "commit": ref}
    if "snapshot" in given:
        template["snapshot"] = {"name": given["snapshot"]}
    if given.get("empty"):
        template["empty"] = {}
    mounts: list[Json] = [{"target": "work", "workspace": {"name": w.name_in(step), "template": template}}]
    mounts += [{"target": target, "home": {"path": HOME}} for target in step.get("with", [])]
    spec = access | {"mounts": mounts}
    return run_program("clients", w, step, "mount", pod, json.dumps(spec))


def change_history(client: Client, w: World, pod: str, action: str, note: str) -> None:
    if action == "save":
        client.save_workspace(w.name, note=note)
        return
    if action == "promote":
        client.promote(w.name, w.fork, force=note == "force")
        return
    if note == "all":
        client.drop_history(w.name)
        return
    stored = w.checkpoint(note)
    checkpoint = Checkpoint(w.name, NAMESPACE, stored["number"], stored["root"], datetime.now(UTC), note, 0, None)
    calls: dict[str, Callable[[], object]] = {
        "rewind": lambda: client.rewind(w.name, checkpoint),
        "fork": lambda: client.fork(checkpoint, pod, name=w.fork),
        "pin": lambda: client.pin(w.name, checkpoint),
        "unpin": lambda: client.unpin(w.name, checkpoint),
        "snapshot": lambda: client.snapshot_workspace(w.name, checkpoint=checkpoint),
        "drop": lambda: client.drop_history(w.name, before=checkpoint),
    }
    calls[action]()


def python(w: World, step: Json) -> str | None:
    client = Client(policy=POLICY, namespace=NAMESPACE, api_client=config.new_client_from_config(w.kubeconfig(step)))
    pod = w.agent(step).pod
    destination = Claim(pod, NAMESPACE) if step.get("pod") == "claimed" else pod
    try:
        if action := history_action(step):
            change_history(client, w, pod, *action)
            return None
        if "delete" in step:
            client.delete_workspace(w.name_in(step), retain=step["delete"] == "retain")
            return None
        if "purge" in step:
            client.purge(next(data for data in client.retained() if data.name == w.name))
            return None
        if "unmount" in step:
            assert client.unmount(destination, step["unmount"]) == [step["unmount"]]
            return None
        template = step["mount"]
        options = {key: template[key] for key in ("size", "snapshot", "empty", "temporary") if key in template}
        options |= {argument: template[key] for key, (_, argument) in KEEP.items() if key in template}
        if ref := w.ref(template):
            options |= {"git": URL, "ref": ref}
        homes = [Home(target, HOME) for target in step.get("with", [])]
        client.mount(destination, Workspace("work", w.name_in(step), **options), *homes)
    except NodeMountsError as error:
        print(error)
        return error.reason
    return None


def runs() -> Iterator[object]:
    for case in yaml.safe_load(Path(__file__).with_name("clients.yaml").read_text()):
        has_two_clients = any("by" in step for step in case["steps"])
        for runners in permutations((cli, go, python), 2 if has_two_clients else 1):
            names = "-".join(runner.__name__ for runner in runners)
            yield pytest.param(case["steps"], runners, id=f"{case['name']}: {names}")


def check(w: World, step: Json) -> None:
    if step.get("workspace"):
        state = w.state() or {}
        assert {key: state.get(key) for key in step["workspace"]} == step["workspace"], step
    elif "workspace" in step:
        assert w.state() is None, step
    if "retained" in step:
        until(lambda: len(w.retained()) == step["retained"])
    if "save" in step:
        w.checkpoints()  # so that later steps know its note
    if "history" in step:
        assert w.history() == step["history"], step
    if "snapshots" in step:
        until(lambda: len(w.cluster.objects("mountsnapshots")) == step["snapshots"])
    if "granted" in step:
        assert sorted(w.agent(step).granted()) == step["granted"], step
    if "bindings" in step:
        assert len(w.cluster.objects()) == step["bindings"], step


@pytest.mark.parametrize(("steps", "runners"), list(runs()))
def test_the_clients_agree(
    served: Cluster, repository: Repository, monkeypatch: pytest.MonkeyPatch, steps: list[Json], runners: list[Runner]
) -> None:
    with ExitStack() as stack:
        w = World(served, repository, monkeypatch, stack)
        for step in steps:
            if "do" in step:
                ACTIONS[step["do"]](w)
            else:
                run = runners[1] if "by" in step else runners[0]
                assert run(w, step) == step.get("fails"), step
            check(w, step)
