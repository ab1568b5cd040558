"""Gives each argument as a task to an agent of OpenAI's Agents SDK, and rewinds a turn that breaks the tests."""

import asyncio
import sys

from agents import Agent, RunContextWrapper, Runner, function_tool
from node_mounts import Workspace
from node_mounts.sandboxes import AsyncSandbox, AsyncSandboxClient

REPOSITORY = "https://github.com/jpvanhal/inflection.git"
INSTALL = "python3 -m venv .git/venv && .git/venv/bin/pip install --quiet --use-pep517 --editable . pytest"
TEST = ".git/venv/bin/pytest --quiet -p no:cacheprovider test_*.py"
app = Workspace("app", "turns", git=REPOSITORY, ref="0.5.1", size="256Mi")


@function_tool
async def shell(run: RunContextWrapper[AsyncSandbox], command: str) -> str:
    """Runs a shell command in the repository."""
    result = await run.context.commands.run(command, command_timeout=600)
    return f"exit code {result.exit_code}\n{(result.stdout + result.stderr)[-20_000:]}"


async def main(tasks):
    agent = Agent(name="coder", instructions="Change the repository as the user asks. Edit no test.", tools=[shell])
    async with AsyncSandboxClient(policy="coding-agent", namespace="datalayer-runtimes") as sandboxes:
        sandbox = await sandboxes.create_sandbox("assistants", user="ada", mounts=[app])
        installed = await sandbox.commands.run(INSTALL, timeout=600)
        if installed.exit_code != 0:
            sys.exit(installed.stderr)
        good = await sandbox.checkpoint("before the first turn")
        conversation = []
        for number, task in enumerate(tasks, 1):
            turn = await Runner.run(agent, [*conversation, {"role": "user", "content": task}], context=sandbox)
            saved = await sandbox.checkpoint(f"turn {number}")
            changed = [change.path for change in await sandbox.diff(since=good)]
            tests = await sandbox.commands.run(TEST, command_timeout=600)
            if tests.exit_code == 0:
                good, conversation = saved, turn.to_input_list()
                print(f"turn {number} changed {changed}: kept")
            else:  # the model forgets the turn too
                await sandbox.rewind(good, stop_processes=True)  # the model may have started a server
                print(f"turn {number} changed {changed}: rewound, because it breaks the tests")


asyncio.run(main(sys.argv[1:]))
