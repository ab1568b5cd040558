"""Real distributions and package managers as roots. The pool ELSEWHERE is on the other node."""

import re

from lab import CONNECTION, POOL, get, output
from node_mounts import Root
from roots import (
    APT_INSTALL,
    IS_GVISOR,
    PACKAGES,
    changes,
    compare_with_own_container,
    create,
    image,
    own_sandbox,
    page_block,
    root_of,
)

ELSEWHERE = f"{POOL}-elsewhere"
LONG = 1800

INSTALL = [
    f"{APT_INSTALL} postgresql nodejs npm sudo git",
    "echo 'ada ALL=NOPASSWD: ALL' >/etc/sudoers.d/ada; git init /project; chown -R ada /project",
    f"{APT_INSTALL} --reinstall usr-is-merged base-files",  # these check where /bin leads
    "pip install cowsay markupsafe",
    "npm install -g --offline /mnt/datalayer/packages/npm/semver-*.tgz",
    "/mnt/datalayer/packages/bin/micromamba create -qy --offline -p /opt/env --file /mnt/datalayer/packages/conda/python.lock",
]
# Each command, and what it prints.
INSTALLED = {
    "cowsay -t hello | grep -c hello": "1",
    """python3 -c 'import markupsafe._speedups as s; print(s._escape_inner("<"))'""": "&lt;",
    "semver -i minor 1.2.3": "1.3.0",
    "/opt/env/bin/python -c 'import ssl, sqlite3, sys; print(sys.version_info[:2])'": "(3, 12)",
    "dpkg --verify": "",
    "stat -c %U /var/lib/postgresql/15/main /home/ada": "postgres\nada",
}
START_DATABASE = "service postgresql start"
CHECK_DATABASE = "runuser -u postgres -- /usr/lib/postgresql/15/bin/pg_amcheck --all --install-missing --heapallindexed"


def sql(sandbox, statement):
    return output(sandbox, f"runuser -u postgres -- psql -v ON_ERROR_STOP=1 -Atc '{statement}'", timeout=LONG)


def node_of(sandbox):
    return get("pod", sandbox.get_pod_name())["spec"]["nodeName"]


def check_everything(sandbox, rows):
    for command, expected in INSTALLED.items():
        assert output(sandbox, command, timeout=LONG) == expected
    assert output(sandbox, "git rev-parse --show-toplevel", cwd="/project", run_as="ada") == "/project"
    assert sandbox.commands.run("sudo id -u", run_as="ada").stdout == ("" if IS_GVISOR else "0\n")
    output(sandbox, START_DATABASE, timeout=LONG)
    assert sql(sandbox, "select count(*) from notes") == str(rows)
    assert output(sandbox, CHECK_DATABASE, timeout=LONG) == ""


def test_the_page_works_as_printed(ada, capsys):
    code = page_block("python").replace("any-image", POOL).replace("ada", ada.name)
    code = code.replace("python:3.13-slim", image("debian")).replace("[root]", "[root, packages]")
    exec(code.replace("SandboxClient(", "SandboxClient(connection, "), {"connection": CONNECTION, "packages": PACKAGES})
    assert re.fullmatch(
        r"\[Change\(type='D', path='usr/bin/make', [^)]*\)\]\n/usr/bin/make\n\n", capsys.readouterr().out
    )


def test_installed_software_and_a_database_survive_a_move_a_rewind_and_a_fork(sandboxes, ada):
    root = root_of("debian", "2Gi")
    sandbox = create(sandboxes, ada, root, PACKAGES)
    for command in INSTALL:
        output(sandbox, command, timeout=LONG)
    output(sandbox, START_DATABASE, timeout=LONG)
    sql(sandbox, "create table notes (id serial primary key, body text)")
    sql(sandbox, "insert into notes (body) select md5(n::text) from generate_series(1, 50000) n")
    good = sandbox.checkpoint("while the database runs")
    sql(sandbox, "insert into notes (body) values (null)")
    first_node = node_of(sandbox)
    sandbox.terminate()

    sandbox = create(sandboxes, ada, root, pool=ELSEWHERE)
    assert node_of(sandbox) != first_node
    check_everything(sandbox, rows=50001)

    sql(sandbox, "drop table notes")
    output(
        sandbox,
        "rm -rf /opt/env /usr/local/lib/node_modules; pip uninstall -qy cowsay; dpkg -r --force-depends nodejs",
        timeout=LONG,
    )
    pod = sandbox.get_pod_name()
    sandbox.rewind(good, stop_processes=True, timeout=LONG)
    assert sandbox.get_pod_name() == pod
    check_everything(sandbox, rows=50000)
    output(sandbox, "service postgresql restart", timeout=LONG)

    check_everything(sandbox.fork(timeout=LONG), rows=50000)


def test_the_same_pool_serves_an_image_with_musl(sandboxes, ada):
    sandbox = create(sandboxes, ada, Root(image=image("musl"), size="64Mi", temporary=True))
    assert output(sandbox, "echo $PWD $FLAVOR; lookup db.test nobody") == "/srv/app musl\n192.0.2.7 65534"
    assert changes(sandbox) == []


def test_a_projects_tests_have_the_results_of_the_images_own_container(sandboxes, ada):
    def results(printed):
        return sorted(re.findall(r"^tests/.* (?:PASSED|FAILED|ERROR|SKIPPED|XFAIL|XPASS)", printed, re.MULTILINE))

    tests = "pytest -v -o console_output_style=classic"
    sandbox = create(sandboxes, ada, Root(image=image("testbed"), size="256Mi"))
    with own_sandbox("testbed") as own:
        compare_with_own_container(sandbox, own, "/testbed")
        listen = """python -c 'import socket; socket.create_server(("", 80))'"""
        assert sandbox.commands.run(listen).exit_code == own.commands.run(listen).exit_code
        expected = results(output(own, f"cd /testbed && {tests}", timeout=LONG))
    assert len(expected) > 600
    assert results(output(sandbox, tests, timeout=LONG)) == expected

    sandbox.files.write("/testbed/src/click/edited.py", "print('edited')")
    assert output(sandbox, "python -m click.edited", cwd="/tmp") == "edited"
