"""Runs Harbor's own command, as docs/guides/harbor.md prints it. conftest.py checks that no claim is left."""

import asyncio
import json
import os
import re
import signal
import subprocess
import tarfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from harbor.models.task.config import EnvironmentConfig
from harbor.models.trial.paths import TrialPaths
from lab import NAMESPACE, claims, expiry, kubectl, until
from node_mounts.harbor import Environment, RuntimeRequestError
from roots import image

PAGE = Path(os.environ["REPOSITORY"], "docs/guides/harbor.md").read_text()
COMMAND = re.search(r"```sh\n(harbor run.*?)```", PAGE, re.DOTALL)[1]
MUSL = image("musl")


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("HARBOR_TELEMETRY", "0")
    monkeypatch.setenv("LITELLM_LOCAL_MODEL_COST_MAP", "True")


def task(name, reference=MUSL, *, solution="true", check="false", settings="", files=None):
    """Writes a task whose reward is 1 if all lines of `check` succeed. `settings` continues the table [environment]."""
    docker_image = f'docker_image = "{reference}"' if reference else ""
    contents = {
        "instruction.md": name,
        "task.toml": f"[environment]\nstorage_mb = 64\n{docker_image}\n{settings}\n",
        "solution/solve.sh": f"#!/bin/sh -ex\n{solution}\n",
        "tests/check.sh": check,
        "tests/test.sh": "#!/bin/sh\nsh -ex /tests/check.sh\necho $(($? == 0)) >/logs/verifier/reward.txt\n",
    }
    Path("tasks", name, "environment").mkdir(parents=True)
    for relative, content in (contents | (files or {})).items():
        path = Path("tasks", name, relative)
        path.parent.mkdir(exist_ok=True)
        path.write_text(content)
        path.chmod(0o755)


def start_harbor(flags=""):
    return subprocess.Popen(f"exec {COMMAND.strip()} {flags}", shell=True, stdin=subprocess.DEVNULL, start_new_session=True)


def outcomes(harbor):
    """Returns each task's reward or, if it has none, its error."""
    assert harbor.wait() == 0
    for log in Path("jobs").glob("*/*/*/*.txt"):
        print(log, log.read_text())
    found = {}
    for path in Path("jobs").glob("*/*/result.json"):
        trial = json.loads(path.read_text())
        if trial["verifier_result"]:
            found[trial["task_name"]] = trial["verifier_result"]["rewards"]["reward"]
        else:
            found[trial["task_name"]] = "{exception_type}: {exception_message}".format(**trial["exception_info"])
    print(found)
    return found


def test_solutions_pass_and_a_wrong_one_fails():
    archive = "tar -xOf /backup.tar app/answer | grep -x 42"
    pack = "mkdir /app; echo {} >/app/answer; tar -C / -cf /backup.tar app"
    task("top-level", image("debian"), solution=pack.format(42), check=archive)
    task("wrong", image("debian"), solution=pack.format(41), check=archive)
    fetch = """python3 -c 'import urllib.request as r; r.urlopen("http://127.0.0.1:8080")'"""
    serve = f"python3 -m http.server 8080 &\nuntil {fetch} 2>/dev/null; do sleep 1; done"
    task("server", image("debian"), solution=serve, check=fetch)
    task(
        "user",
        image("as-ada"),
        solution="id -un >name",
        check='grep -x ada /home/ada/name; test "$(id -u)" = 0',
        settings='[verifier]\nuser = "root"',
    )
    task(
        "project",
        image("testbed"),
        solution="echo 'ANSWER = 42' >>src/click/__init__.py",
        check="python -c 'from click import ANSWER'; pytest -q /testbed/tests/test_basic.py",
    )
    task(
        "settings",
        solution="./greet >greeting",
        check="grep -x 'hello musl' /work/greeting",
        settings='cpus = 0.5\nmemory_mb = 8192\nworkdir = "/work"\nenv = {WORD = "hello"}',
        files={"environment/greet": "#!/bin/sh\necho $WORD $FLAVOR"},
    )
    fetch = "wget -O- http://127.0.0.1:9090/passwd"
    task("entrypoint", image("entrypoint"), check=fetch, settings=f'healthcheck = {{command = "{fetch}"}}')
    task(
        "separate-verifier",
        solution="touch /logs/artifacts/answer /private",
        check="test -e /logs/artifacts/answer; test ! -e /private",
        settings='[verifier]\nenvironment_mode = "separate"',
    )
    assert outcomes(start_harbor()) == dict.fromkeys(os.listdir("tasks"), 1) | {"wrong": 0}


def test_tasks_that_cannot_run_get_an_error_and_do_not_stop_the_job():
    task("fine", check="true")
    task("build", None, files={"environment/Dockerfile": "FROM scratch"})
    task("compose", files={"environment/docker-compose.yaml": "services: {db: {image: postgres}}"})
    task("gpu", settings="gpus = 1")
    task("windows", settings='os = "windows"', files={"tests/test.bat": "", "solution/solve.bat": ""})
    task("offline", settings='network_mode = "no-network"')
    task("offline-agent", settings='[agent]\nnetwork_mode = "allowlist"\nallowed_hosts = ["example.org"]')
    task("cpu", settings="cpus = 5")
    task("memory", settings="memory_mb = 8193")
    task("refused", "registry.invalid/other:v1")
    task("missing", image("missing"))
    task("entrypoint", image("bad-entrypoint"))
    task("full", check="cat /dev/zero >/big")
    expected = {
        "build": "UnsupportedTaskError: .*docker_image",
        "compose": "UnsupportedTaskError: .*Compose",
        "gpu": "UnsupportedTaskError: .*GPU",
        "windows": "UnsupportedTaskError: .*Windows",
        "offline": "UnsupportedTaskError: .*network",
        "offline-agent": "UnsupportedTaskError: .*network",
        "cpu": "UnsupportedTaskError: .*cpu 5",
        "memory": "UnsupportedTaskError: .*memory 8193Mi",
        "refused": "RuntimeRequestError: .*PolicyDenied",
        "missing": "RuntimeRequestError: .*missing",
        "entrypoint": "RuntimeRequestError: .*ENTRYPOINT",
        "full": "RuntimeRequestError: .*root is full",
    }
    found = outcomes(start_harbor())
    assert found["fine"] == 1
    for name, error in expected.items():
        assert re.match(error, str(found[name])), name


def test_an_agent_that_fills_the_disk_counts_in_the_mean():
    fill = "cat /dev/zero >/big || true"
    task("full", solution=f"echo a | tee /logs/agent/kept /logs/agent/private; {fill}", check="true")
    task("planted", solution=f"mkdir -p /tests; echo 'echo 1 >/logs/verifier/reward.txt' >/tests/test.sh; {fill}")
    task("cleaned", solution=f"{fill}; rm /big", check="true")
    task("fine", check="true")
    assert outcomes(start_harbor("--agent-exclude-logs private")) == {"full": 0, "planted": 0, "cleaned": 1, "fine": 1}
    assert {log.name for log in Path("jobs").glob("*/full*/agent/*")} & {"kept", "private"} == {"kept"}
    [job] = Path("jobs").glob("*/result.json")
    [evaluation] = json.loads(job.read_text())["stats"]["evals"].values()
    assert evaluation["metrics"] == [{"mean": 0.5}]


def claimed_pods():
    return [name for claim in claims() if (name := claim.get("status", {}).get("sandbox", {}).get("name"))]


def start_endless_trial():
    task("endless", solution="touch /started; sleep 600")
    harbor = start_harbor()
    until(claimed_pods)
    until(
        lambda: kubectl("exec", *claimed_pods(), "-c", "sandbox", "--", "ls", "/started", check=False) == "/started\n"
    )
    return harbor


def test_a_deleted_pod_is_an_error():
    harbor = start_endless_trial()
    kubectl("delete", "pod", "--wait=false", *claimed_pods())
    assert str(outcomes(harbor)["endless"]).startswith("RuntimeRequestError")


def test_ctrl_c_releases_the_claim():
    harbor = start_endless_trial()
    os.killpg(harbor.pid, signal.SIGINT)
    harbor.wait()
    assert claims() == []


@asynccontextmanager
async def started(reference):
    """Provides the environment to a test that calls it as agents other than the oracle do."""
    config = EnvironmentConfig(docker_image=reference, storage_mb=64)
    paths = TrialPaths(Path.cwd())
    environment = Environment(Path("none"), "test", "test", paths, config, namespace=NAMESPACE, policy="coding-agent")
    try:
        await environment.start(force_build=False)
        yield environment
    finally:
        await environment.stop(delete=True)


@pytest.mark.parametrize("name", ["musl", "as-ada"])
def test_commands_and_files_behave_as_in_docker(name):
    async def run():
        async with started(image(name)) as environment:
            result = await environment.exec("cat; echo $A $PWD; echo b >/dev/stderr; exit 3", "/etc", {"A": "a"})
            assert (result.stdout, result.stderr, result.return_code) == ("a /etc\n", "b\n", 3)
            assert (await environment.exec("id -u", user=0)).stdout == "0\n"
            assert len((await environment.exec("head -c 5000000 /dev/zero")).stdout) == 5_000_000

            wait = "until test -e /tmp/{}; do sleep 0.1; done".format
            log = "seq 100000 && seq 100000 >&2"
            assert (await environment.exec(f"({wait('go')}; {log} && touch /tmp/a) & echo on")).stdout == "on\n"
            with pytest.raises(RuntimeError, match="timed out"):
                await environment.exec(f"{wait('go')}; {log} && touch /tmp/b", timeout_sec=1)
            await environment.exec(f"touch /tmp/go; {wait('a')}; {wait('b')}", timeout_sec=120)

            Path("program").write_text("#!/bin/sh\necho ran")
            Path("program").chmod(0o755)
            await environment.upload_file("program", "/run/a b/program")
            assert (await environment.exec("'/run/a b/program'")).stdout == "ran\n"
            with pytest.raises(RuntimeError, match="/absent"):
                await environment.download_file("/absent", "copy")
            await environment.download_file("/run/a b/program", "copy")
            assert subprocess.check_output("./copy") == b"ran\n"
            Path("empty").mkdir()
            await environment.upload_dir("empty", "/empty")
            assert await environment.is_dir("/empty")

    asyncio.run(run())


def test_a_hostile_download_stays_in_its_directory():
    victim = Path("victim").absolute()
    victim.write_text("intact")
    with tarfile.open("hostile.tar", "w:gz") as archive:
        for name, kind, link in [
            ("../victim", tarfile.REGTYPE, ""),
            (str(victim), tarfile.REGTYPE, ""),
            ("absolute", tarfile.SYMTYPE, str(victim)),
            ("hard", tarfile.LNKTYPE, "../victim"),
            ("up", tarfile.SYMTYPE, ".."),
            ("up/victim", tarfile.REGTYPE, ""),
            ("late", tarfile.SYMTYPE, "here/../victim"),
            ("here", tarfile.SYMTYPE, "."),
            ("deep/link", tarfile.SYMTYPE, "../victim"),
            ("moved", tarfile.LNKTYPE, "deep/link"),
            ("last", tarfile.REGTYPE, ""),
        ]:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, link
            archive.addfile(member)

    async def run():
        async with started(image("debian")) as environment:
            await environment.upload_file("hostile.tar", "/hostile.tar")
            await environment.exec("echo 'cat /hostile.tar' >/usr/bin/tar")
            await environment.download_dir("/tmp", "logs")

    asyncio.run(run())
    assert Path("logs/last").exists()
    assert victim.read_text() == "intact"
    assert [path for path in Path("logs").iterdir() if path.exists() and path.samefile(victim)] == []


def test_a_claim_is_renewed(monkeypatch):
    monkeypatch.setattr("node_mounts.harbor.RENEW_INTERVAL", 1)
    expiries = set()

    def is_renewed_twice():
        expiries.add(expiry())
        return len(expiries) > 2

    async def run():
        async with started(MUSL):
            await asyncio.to_thread(until, is_renewed_twice)

    asyncio.run(run())


def replace(pod):
    kubectl("delete", "pod", pod)
    kubectl("wait", "--for=create", "--timeout=3m", "pod", pod)


def restart(pod):
    kubectl("exec", pod, "-c", "sandbox", "--", "killall", "-KILL", "sandboxd", check=False)
    kubectl("wait", "--for=jsonpath={.status.containerStatuses[0].restartCount}=1", "--timeout=3m", "pod", pod)


@pytest.mark.parametrize("disrupt", [replace, restart])
def test_a_loss_between_two_commands_fails_the_trial(disrupt):
    async def run():
        async with started(MUSL) as environment:
            (pod,) = claimed_pods()
            await asyncio.to_thread(disrupt, pod)
            await asyncio.to_thread(kubectl, "wait", "--for=condition=Ready", "--timeout=3m", "pod", pod)
            with pytest.raises(RuntimeRequestError, match="deleted or has restarted"):
                await environment.exec("true")
        with pytest.raises(RuntimeRequestError, match="deleted or has restarted"):
            async with started(MUSL):  # as for a separate verifier
                pass

    asyncio.run(run())
