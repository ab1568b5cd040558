"""Fixes a bug in three sandboxes at once. docs/getting-started/quickstart.md sets up the cluster for it."""

import sys
from concurrent.futures import ThreadPoolExecutor

from node_mounts import Secret, Workspace
from node_mounts.sandboxes import SandboxClient

REPOSITORY = "https://github.com/jpvanhal/inflection.git"
# A patch leaves out .git, and what the repository's .gitignore ignores. This one ignores no virtualenv.
INSTALL = "python3 -m venv .git/venv && .git/venv/bin/pip install --quiet --use-pep517 --editable . pytest"
TEST = ".git/venv/bin/pytest --quiet -p no:cacheprovider test_*.py"
TASK = 'from inflection import pluralize\n\ndef test_hero():\n    assert pluralize("hero") == "heroes"\n'
ATTEMPTS = [  # These stand in for a model. Put your coding agent's command here: it gets the user's $API_KEY.
    "sed -i 's/buffal|potat|tomat/./' inflection/__init__.py",
    "sed -i 's/buffal|/buffal|her|/' inflection/__init__.py",
    "sed -i 's/buffal|potat|tomat/her/' inflection/__init__.py",
]
keys = Secret("keys", "ada-keys")
app = Workspace("app", "app", git=REPOSITORY, ref="0.5.1", size="256Mi")


def summary(tests):  # pytest's last line, without the duration
    return (tests.stdout or tests.stderr).strip().rpartition("\n")[2].split(" in ")[0]


def attempt(fork, command):
    fork.commands.run(command, timeout=600)
    return fork.commands.run(TEST, timeout=600)


# Leaving this block terminates the sandboxes.
with SandboxClient(policy="coding-agent", namespace="datalayer-runtimes") as sandboxes:
    sandbox = sandboxes.create_sandbox("assistants", user="ada", mounts=[keys, app])
    print(sandbox.commands.run('echo "working in $PWD, ${API_KEY:+with a key}"').stdout, end="")
    for pinned in (c for c in sandbox.checkpoints() if c.pinned):  # undoes the fix of an earlier run
        sandbox.rewind(pinned)
        sandbox.unpin(pinned)
    installed = sandbox.commands.run(INSTALL, timeout=600)
    if installed.exit_code != 0:
        sys.exit(installed.stderr)
    sandbox.pin(sandbox.checkpoint("install the dependencies"))
    sandbox.files.write("test_hero.py", TASK)
    print("with a new test:", summary(sandbox.commands.run(TEST, timeout=600)))

    sandbox.terminate()
    sandbox = sandboxes.create_sandbox("assistants", user="ada", mounts=[keys, app])
    print("in the next sandbox:", summary(sandbox.commands.run(TEST, timeout=600)))

    attempts = sandbox.fork(count=len(ATTEMPTS))
    results = list(ThreadPoolExecutor().map(attempt, attempts, ATTEMPTS))
    for number, tests in enumerate(results, 1):
        print(f"attempt {number}, in its own fork:", summary(tests))
    passing = [fork for fork, tests in zip(attempts, results) if tests.exit_code == 0]
    winner = passing[0] if passing else sys.exit("no attempt passes the tests")
    if warning := winner.patch("fix.patch").warning:
        print("warning:", warning, file=sys.stderr)
    print("exported fix.patch:", *(repr(change.path) for change in winner.diff()))
    sandbox.promote(winner)
    print("in ada's workspace, with the winner promoted:", summary(sandbox.commands.run(TEST, timeout=600)))
