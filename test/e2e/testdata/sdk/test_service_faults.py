"""Five users work in two conversations each, on random replicas of examples/service, during one fault after another.

Each command appends its ID to the workspace's file `log`, and then reports to a witness outside the cluster.
"""

import json
import os
import random
import secrets
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import requests
from lab import NAMESPACE, OPTIONS, POOL, User, claims, get, kubectl, seed, until
from node_mounts import Client
from service import body_of, IN_ITS_NAMESPACE, call, deploy, replicas

IDLE_TIMEOUT = 30


class Witness(BaseHTTPRequestHandler):
    """Records each run of a command, and keeps the command running while the test holds it."""

    def do_GET(self):
        command = self.path[1:]
        self.server.runs.append(command)
        if release := self.server.held.get(command):
            release.wait()
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


class World(ThreadingHTTPServer):
    def __init__(self, store):
        super().__init__((os.environ["LAB_ADDRESS"], 0), Witness)
        self.store = store
        self.runs = []
        self.held = {}
        self.events = []
        self.nodes = set()
        # The replicas and conversations that the current fault hits. Any other's request must succeed.
        self.disturbed = set()

    def report(self, command):
        host, port = self.server_address
        return f"wget -qO- http://{host}:{port}/{command}"

    def script(self, command):
        return f"echo {command} >>log && {self.report(command)} && cat log"

    @contextmanager
    def during(self, action, replica=None):
        """Starts a turn or a best of three, and keeps its command running until the block ends. Yields its future."""
        command = new_id()
        self.held[command] = threading.Event()
        with ThreadPoolExecutor() as threads:
            future = threads.submit(action, command, replica)
            try:
                until(lambda: command in self.runs or future.done())
                assert not future.done(), future.result()
                yield future
            finally:
                self.held[command].set()
            future.result()


class Conversation:
    """Compares each response and each checkpoint with a model of `log`. An action that is cut off returns None."""

    def __init__(self, world, user):
        self.world, self.user = world, user
        self.instance = None
        self.log = []
        self.doubtful = set()  # the commands of turns that were cut off, which `log` may contain or not
        self.saved = []  # pairs of a checkpoint and its log
        response = call(any_replica(), user, "POST", "")
        assert response.ok, response.text
        self.name = response.json()

    def request(self, method, path, body=None, replica=None):
        replica = replica or any_replica()
        try:
            response = call(replica, self.user, method, f"/{self.name}{path}", body)
        except requests.RequestException:
            if replica not in self.world.disturbed:
                raise
            self.world.events.append("lost response")
            return None
        result = body_of(response)
        if response.ok and "reason" not in (result or {}):
            return result
        assert self in self.world.disturbed, (self.name, path, response.text)
        assert result["remedy"]
        self.world.events.append(result["reason"])
        return None

    def check(self, text):
        assert [command for command in text.split() if command not in self.doubtful] == self.log, self.name

    def check_stored(self, checkpoint=None):
        self.check(
            self.world.store.read("log", workspace=self.name, checkpoint=checkpoint, user=self.user.name).decode()
        )

    def acknowledge(self, event, result, log):
        self.log = log
        self.saved.append((result["checkpoint"], log))
        self.check_stored(result["checkpoint"])
        self.world.events.append(event)

    def turn(self, command=None, replica=None):
        command = command or new_id()
        result = self.request("POST", "/turns", {"command": self.world.script(command)}, replica)
        was_signaled = result and result["exit_code"] != 0 and self in self.world.disturbed
        if not result or was_signaled:
            self.doubtful.add(command)
            return None
        assert command in self.world.runs, result
        self.acknowledge("turn", result, [*self.log, command])
        self.check(result["output"])
        self.instance = result["instance"]
        return result

    def undo(self):
        checkpoint, log = random.choice(self.saved[-3:])
        while not (result := self.request("POST", "/undo", {"checkpoint": checkpoint})):
            pass  # unlike a turn, an undo can be repeated
        self.acknowledge("undo", result, log)

    def best_of_three(self, winner=None, replica=None):
        winner = winner or new_id()
        commands = random.sample([winner, new_id(), new_id()], 3)
        body = {"commands": list(map(self.world.script, commands)), "test": f"grep {winner} log"}
        if result := self.request("POST", "/attempts", body, replica):
            assert commands[result["winner"]] == winner
            assert set(commands) <= set(self.world.runs)
            self.acknowledge("best of three", result, [*self.log, winner])
        return result

    def pod(self):
        pod = get("pod", self.world.store.workspace(self.name, user=self.user.name).pod)
        self.world.nodes.add(pod["spec"]["nodeName"])
        return pod

    def evict(self):
        """Returns the UID of the Pod."""
        self.world.disturbed.add(self)
        pod = self.pod()["metadata"]
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod["name"]}}
        path = f"/api/v1/namespaces/{NAMESPACE}/pods/{pod['name']}/eviction"
        kubectl("create", "--raw", path, "-f", "-", input=json.dumps(eviction))
        return pod["uid"]


def new_id():
    return secrets.token_hex(6)


def any_replica():
    return random.choice(list(replicas()))


def at_once(action, items):
    with ThreadPoolExecutor(len(items)) as threads:
        return list(threads.map(action, items))


@contextmanager
def traffic(conversations):
    """Sends turns and undos until the block ends, three at a time."""
    has_ended = threading.Event()

    def work(group):
        while not has_ended.is_set():
            for conversation in group:
                conversation.turn()
                if random.random() < 0.2:
                    conversation.undo()

    with ThreadPoolExecutor() as threads:
        future = threads.submit(at_once, work, [conversations[start::3] for start in range(3)])
        try:
            yield
        finally:
            has_ended.set()
        future.result()


def kill_a_replica(world, first, second):
    """The replica leaves three forks behind, with their claims."""
    replica = any_replica()
    with world.during(first.turn, replica) as turn, world.during(second.best_of_three, replica) as attempts:
        world.disturbed.add(replica)
        kubectl("exec", IN_ITS_NAMESPACE, replica, "--", "sh", "-c", "kill -KILL -1", check=False)
        assert (turn.result(), attempts.result()) == (None, None)
    exit_code = "--for=jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode}=137"
    kubectl("wait", IN_ITS_NAMESPACE, f"pod/{replica}", exit_code, "--timeout=3m")
    until(lambda: replica in replicas())


def redeploy(world, first, second):
    """An old replica finishes its turn after SIGTERM, and a new one shares that sandbox despite its other options."""
    old = set(replicas())
    with world.during(first.turn) as turn:
        pod = first.pod()["metadata"]["name"]
        world.disturbed |= old
        deploy(IDLE_TIMEOUT=IDLE_TIMEOUT - 5, VERSION=new_id())
        assert old.isdisjoint(replicas())
        assert first.request("POST", "/turns", {"command": "hostname"})["output"].strip() == pod
    assert turn.result()
    second.best_of_three()
    second.undo()


def evict_sandboxes(world, first, second):
    """The first loses its command. The second's command and checkpoint race with the end of its Pod."""
    with world.during(first.turn) as cut_off:
        with world.during(second.turn):
            evicted = {first.evict(), second.evict()}
        assert cut_off.result() is None
    until(lambda: evicted.isdisjoint(pod["metadata"]["uid"] for pod in get("pods")["items"]))


def wake_on_both_replicas(conversation):
    one, other = replicas()
    before = conversation.instance
    with ThreadPoolExecutor() as threads:
        body = {"command": conversation.world.report(new_id())}
        rival = threads.submit(conversation.request, "POST", "/turns", body, other)
        with conversation.world.during(conversation.turn, one) as turn:
            is_gvisor = "runtimeClassName" in conversation.pod()["spec"]
    assert is_gvisor == ("gvisor" in POOL)
    assert rival.result()["exit_code"] == 0
    assert turn.result()["instance"] == rival.result()["instance"] != before


@pytest.fixture
def world():
    with Client(policy=OPTIONS["policy"], namespace=NAMESPACE) as store, World(store) as world:
        threading.Thread(target=world.serve_forever).start()
        yield world
        world.shutdown()


def test_no_turn_is_lost_and_no_command_runs_twice(world):
    random.seed(seed())  # the threads still draw in another order each time
    deploy(POOL=POOL, IDLE_TIMEOUT=IDLE_TIMEOUT, GIT_URL="")
    users = [User() for _ in range(5)]
    conversations = at_once(lambda user: Conversation(world, user), users * 2)
    at_once(Conversation.turn, conversations)
    for fault in (kill_a_replica, redeploy, evict_sandboxes):
        random.shuffle(conversations)
        with traffic(conversations[2:]):
            fault(world, *conversations[:2])
        world.disturbed.clear()
        at_once(Conversation.turn, conversations)
        print(f"after {fault.__name__}: {dict(Counter(world.events))}")

    until(lambda: not claims())  # all fall asleep, and so do the forks of the replica that was killed
    at_once(Conversation.check_stored, conversations)
    at_once(wake_on_both_replicas, conversations)
    assert len(world.nodes) == 2

    at_once(lambda conversation: conversation.request("DELETE", ""), conversations)
    assert [user.workspaces() for user in users] == [set()] * len(users)
    assert [command for command, runs in Counter(world.runs).items() if runs > 1] == []
