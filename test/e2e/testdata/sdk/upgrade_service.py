"""The service of TestUpgradeUnderLoad. A shadow of each workspace has the files that the workspace must have.

`serve` runs with the previous client, and so may use only what the previous release documents. It reads "start" before
each change of version and "stop" after it, and responds with one line. `continue` runs with the current client.
"""

import base64
import io
import os
import pickle
import random
import subprocess
import sys
import tarfile
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab import KEYS, OPTIONS, User, claims, get, output, until
from node_mounts import ObjectName, Root, Workspace
from node_mounts.sandboxes import SandboxClient

STATE = Path(os.environ["STATE"])
COMMIT = {"git": os.environ["GIT_URL"], "ref": os.environ["GIT_COMMIT"]}
POOLS = ("assistants", "any-image")
sandboxes = SandboxClient(**OPTIONS, idle_timeout=3600)


def files_of(sandbox):
    archive = base64.b64decode(output(sandbox, "set -o pipefail; tar c . | base64", timeout=600))
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        members = [member for member in tar if member.isfile() and not member.name.startswith("./.git/")]
        return {member.name.removeprefix("./"): tar.extractfile(member).read() for member in members}


def check(sandbox, shadow):
    files = files_of(sandbox)
    assert files == shadow, sorted({name for name, _ in files.items() ^ shadow.items()})


class Conversation:
    """A user's workspace, which starts from an image in the root's pool, and from a Git commit in the other."""

    def __init__(self, pool):
        user = User()
        self.pool, self.user, self.key = pool, user.name, user.key
        self.is_root = pool.startswith("any-image")
        self.random = random.Random(f"{type(self).__name__} {pool}")
        self.open()
        output(self.sandbox, "rm -f VERSION run.sh")  # a patch has no edit of an image's file
        self.shadow = files_of(self.sandbox)
        self.edit()
        self.pinned, self.pinned_shadow = self.sandbox.checkpoint("before the upgrade").number, dict(self.shadow)
        self.sandbox.pin(self.pinned)

    def __getstate__(self):
        return {name: value for name, value in vars(self).items() if name not in ("sandbox", "fork")}

    def workspace_name(self):
        return "app"

    def open(self):
        if self.is_root:
            mount = Root("env", image=f"{os.environ['REGISTRY']}/tiny:v1", size="64Mi")
        else:
            mount = Workspace("app", self.workspace_name(), size="64Mi", **COMMIT)
        options = {"user": self.user, "mounts": [KEYS, mount], "sandbox_ready_timeout": 600}
        self.sandbox = sandboxes.create_sandbox(self.pool, **options)

    def edit(self, sandbox=None, shadow=None):
        """Makes the same random changes in a sandbox and in its shadow, by default in the conversation's own."""
        sandbox, shadow = (sandbox, shadow) if sandbox else (self.sandbox, self.shadow)
        commands = ["mkdir -p src"]
        for _ in range(int(os.environ["EDITS"])):
            new, line = f"src/{self.random.getrandbits(32):x}", self.random.getrandbits(64)
            name = self.random.choice([new, *sorted(shadow)])
            action = self.random.choice(["create", "create", "append", "move", "delete"])
            if action == "create" or name == new:
                commands.append(f"echo {line} >{new}")
                shadow[new] = b"%d\n" % line
            elif action == "append":
                commands.append(f"echo {line} >>{name}")
                shadow[name] += b"%d\n" % line
            elif action == "move":
                commands.append(f"mv {name} {new}")
                shadow[new] = shadow.pop(name)
            else:
                commands.append(f"rm {name}")
                del shadow[name]
        output(sandbox, " && ".join(commands), timeout=600)
        shadow["upload"] = self.random.randbytes(10_000)
        sandbox.files.write("upload", shadow["upload"])

    def check(self):
        check(self.sandbox, self.shadow)
        assert output(self.sandbox, "echo $API_KEY", timeout=600) == self.key
        assert not self.sandbox.changes_lost

    def check_patch(self, since, shadow):
        """Applies the patch since a checkpoint to that checkpoint's shadow."""
        with tempfile.TemporaryDirectory() as directory:
            workdir = Path(directory, "srv/app" if self.is_root else "")
            for name, content in shadow.items():
                (workdir / name).parent.mkdir(parents=True, exist_ok=True)
                (workdir / name).write_bytes(content)
            self.sandbox.patch(patch := io.BytesIO(), since)
            subprocess.run(["git", "apply", "--whitespace=nowarn"], cwd=directory, input=patch.getvalue(), check=True)
            files = [file for file in workdir.rglob("*") if file.is_file()]
            assert {str(file.relative_to(workdir)): file.read_bytes() for file in files} == self.shadow

    def undo_a_turn(self):
        self.edit()
        before, shadow = self.sandbox.checkpoint("a turn"), dict(self.shadow)
        self.edit()
        self.check_patch(before, shadow)
        self.sandbox.rewind(before)
        self.shadow = shadow
        self.check()

    def start_fork(self):
        self.fork, self.fork_shadow = self.sandbox.fork(), dict(self.shadow)
        self.edit(self.fork, self.fork_shadow)
        self.fork.suspend()

    def promote_fork(self):
        check(self.fork, self.fork_shadow)
        self.sandbox.promote(self.fork)
        self.fork.terminate()
        self.shadow = self.fork_shadow
        self.check()

    def prepare(self):
        """Runs before a change of version."""
        self.edit()  # which is not saved
        self.pod = self.sandbox.get_pod_name()

    def work(self, stop):
        """Runs during the change, and returns the number of turns."""
        return 0

    def verify(self):
        """Runs after the change."""
        self.check()
        self.check_patch(self.pinned, self.pinned_shadow)
        assert self.sandbox.get_pod_name() == self.pod

    def finish(self):
        self.open()
        self.check()
        self.check_patch(self.pinned, self.pinned_shadow)
        self.sandbox.rewind(self.pinned)
        check(self.sandbox, self.pinned_shadow)
        self.sandbox.terminate()


class Busy(Conversation):
    def work(self, stop):
        turns = 0
        while not stop.is_set():
            self.undo_a_turn()
            self.start_fork()
            self.promote_fork()
            turns += 1
        return turns


class Idle(Conversation):
    """Keeps its unsaved work and its container."""

    def prepare(self):
        super().prepare()
        self.instance = self.sandbox.instance_id()

    def verify(self):
        super().verify()
        assert self.sandbox.instance_id() == self.instance
        self.undo_a_turn()


class Sleeper(Conversation):
    """Sleeps, as does its fork. It has a pool to itself, so it wakes in the Pod that was warm before the change."""

    def __init__(self, pool):
        super().__init__(f"{pool}-for-sleepers")

    def workspace_name(self):
        return ObjectName(f"{self.user}-app")  # as from before names were private to each user

    def prepare(self):
        self.edit()
        self.start_fork()
        self.sandbox.suspend()
        until(lambda: get("sandboxwarmpool", self.pool)["status"].get("readyReplicas"))
        selector = get("sandboxwarmpool", self.pool)["status"]["selector"]
        [self.pod] = [pod["metadata"]["name"] for pod in get("pods", "-l", selector)["items"]]

    def verify(self):
        super().verify()
        self.promote_fork()


def each(function, items):
    with ThreadPoolExecutor(2) as threads:
        return list(threads.map(function, items))


def serve():
    kinds = [(kind, pool) for kind in (Busy, Idle, Sleeper) for pool in POOLS]
    conversations = each(lambda pair: pair[0](pair[1]), kinds)
    while sys.stdin.readline():
        each(lambda c: c.prepare(), conversations)
        stop = threading.Event()
        with ThreadPoolExecutor(len(conversations)) as threads:
            working = [threads.submit(c.work, stop) for c in conversations]
            print(f"{len(conversations)} conversations are ready")
            sys.stdin.readline()
            stop.set()
        turns = sum(future.result() for future in working)
        each(lambda c: c.verify(), conversations)
        print(f"{turns} turns, and all files equal their shadows")
    for conversation in conversations:
        conversation.edit()
        conversation.sandbox.suspend()  # the upgrade step before a service gets the current client
    STATE.write_bytes(pickle.dumps(conversations))


def continue_with_the_current_client():
    each(lambda c: c.finish(), pickle.loads(STATE.read_bytes()))
    assert claims() == []


{"serve": serve, "continue": continue_with_the_current_client}[sys.argv[1]]()
