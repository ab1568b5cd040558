"""Uses the page of examples/service in Chromium, through the guide's $PORT_FORWARD, and writes a $SCREENSHOT."""

import os
import shlex
import socket
from dataclasses import replace

import pytest
import requests
from lab import KEYS, OPTIONS, POOL, claims, kubectl, until
from node_mounts import Workspace
from node_mounts.sandboxes import SandboxClient
from playwright.sync_api import expect, sync_playwright
from service import deploy, forwarded, replicas

MARKUP = "<img src=x onerror=alert(1)>"
SCRIPT = "</pre><script>alert(2)</script>"
TIMEOUT_MS = 180_000


@pytest.fixture(scope="module")
def url():
    deploy(POOL=POOL, IDLE_TIMEOUT=15, GIT_URL=os.environ["GIT_URL"], GIT_SSL_NO_VERIFY=1)
    with forwarded(os.environ["PORT_FORWARD"]) as url:
        yield url


@pytest.fixture
def page(url, ada):
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        rebinding = "--host-resolver-rules=MAP evil.example 127.0.0.1"
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=[rebinding, "--no-proxy-server"])
        page = browser.new_page(viewport={"width": 1240, "height": 800})
        page.set_default_timeout(TIMEOUT_MS)
        page.goto(url)
        log_in(page, ada.name)
        yield page


def until_idle(page):
    expect(page.get_by_label("User")).to_be_enabled()


def log_in(page, user):
    page.get_by_label("User").fill(user)
    page.keyboard.press("Enter")
    until_idle(page)


def click(page, button, within=None):
    """Returns the output."""
    (within or page).get_by_role("button", name=button).first.click()
    until_idle(page)
    assert page.get_by_role("alert").all_inner_texts() == []
    return page.locator("#output").text_content()


def run(page, command):
    page.get_by_label("Command").fill(command)
    return click(page, "Run")


def test_each_button_works_and_hostile_text_stays_text(page, ada):
    newest = page.locator("article").first
    click(page, "New conversation")
    original = page.locator("#name").inner_text()
    run(page, "echo first >plan")
    mounts = [replace(KEYS, optional=True), Workspace("agent", f"home-{original}"), Workspace("app", original)]
    with SandboxClient(**OPTIONS, idle_timeout=15) as sandboxes:  # as an automatic save during the next turn
        sandbox = sandboxes.create_sandbox(POOL, user=ada.name, mounts=mounts)
        sandbox.files.write("plan", "half done")
        sandbox.checkpoint()
    run(page, "echo second >plan; sleep 999 >/dev/null 2>&1 &")
    expect(newest.locator("del").last).to_have_text("-first")
    assert "Stopped: sleep" in click(page, "Undo", newest)
    expect(newest.locator("ins").last).to_have_text("+first")

    page.get_by_text("Best of three").click()
    page.get_by_label("Attempt 2").fill("echo 42 | tee answer >~/answer")
    assert "Attempt 2 passed" in click(page, "Try all")
    expect(newest.locator("ins").last).to_have_text("+42")
    assert run(page, "cat ~/answer").endswith("\n42")
    assert ada.workspaces() == {original, f"home-{original}"}

    click(page, "Fork", page.locator("article", has_text="echo second"))
    assert run(page, "cat plan").endswith("\nsecond")
    run(page, "seq 200000 >large")
    expect(newest).to_contain_text("Only the beginning")

    # The bytes are a right-to-left override, a terminal's escape, and one that is not UTF-8.
    click(page, original, page.locator("nav"))
    hostile = rf"printf '{SCRIPT}\n\342\200\256txt\033[2J\377\n' | tee plan {shlex.quote(MARKUP)}"
    shown = "\\u{202e}txt\\u{1b}[2J\ufffd"
    assert run(page, hostile).endswith(f"\n{SCRIPT}\n{shown}")
    expect(newest.locator("summary")).to_contain_text(hostile)
    expect(newest.locator("ins")).to_contain_text([MARKUP, SCRIPT, shown])
    assert page.locator("body img, body script").count() == 0

    until(lambda: not claims())
    click(page, original, page.locator("nav"))
    expect(newest.locator("ins").first).to_contain_text(MARKUP)
    expect(page.locator("nav small")).to_have_text(["asleep", f"asleep, fork of {original}"])
    assert claims() == []
    assert "woke up" in run(page, "true")

    page.once("dialog", lambda dialog: dialog.accept())
    click(page, "Delete")
    assert ada.workspaces() == set()


def type_into_terminal(page, line):
    screen = page.get_by_label("Screen")
    page.get_by_role("button", name="Terminal").click()
    expect(screen).to_contain_text("$")
    page.keyboard.type(line)
    return screen


def open_preview(page):
    page.get_by_role("button", name="Preview").click()
    return page.frame_locator("#preview").locator("h1")


def write_site(title):
    return f"echo '<html><head></head><body><h1>{title}</h1></body></html>' >index.html"


def test_a_terminal_and_a_preview_outlive_sleep_and_undo(page):
    click(page, "New conversation")
    assert "inflection" in run(page, "ls; git log --oneline -1")
    page.get_by_label("Command").fill("echo early; until test -e ~/go; do sleep 0.1; done; " + write_site("One"))
    page.get_by_role("button", name="Run").click()
    expect(page.locator("#output")).to_contain_text("\nearly\n")
    kubectl("exec", claims()[0]["status"]["sandbox"]["name"], "--", "touch", "/home/agent/go")
    until_idle(page)

    expect(open_preview(page)).to_have_text("One")
    # The server ignores the changes in its first seconds.
    edits = f"for i in $(seq 6); do sleep 1; {write_site('Two')}; done"
    screen = type_into_terminal(page, f"echo kept >~/note; {edits}; echo $((6 * 7))nd")
    with page.expect_websocket(lambda socket: "livereload" in socket.url) as reloader:
        heading = open_preview(page)
    reloader.value.wait_for_event("framereceived")
    screen.press("Enter")
    expect(screen).to_contain_text("42nd")
    expect(heading).to_have_text("Two")  # only the server's WebSocket can have caused that
    run(page, "git status --short")

    until(lambda: not claims())
    with page.expect_response(lambda response: response.url.endswith(":8001/")) as reloaded:
        heading.evaluate("() => location.reload()")
    assert reloaded.value.status in (200, 304)
    expect(heading).to_have_text("Two")
    odd_output = r"printf '\346\227\245\rX\n\033[?4m'"  # overwrites half of a wide character, and asks for a mode
    expect(type_into_terminal(page, f"{odd_output}; cat ~/note\n")).to_contain_text("kept")
    assert "livereload" in click(page, "Undo", page.locator("article", has_text="git status"))
    expect(heading).to_have_text("One")
    page.once("dialog", lambda dialog: dialog.accept())
    click(page, "Delete")


def test_the_guides_screenshot_shows_a_turn_a_terminal_and_a_preview(page):
    log_in(page, "ada")
    click(page, "New conversation")
    run(page, "echo '<h1>Inflection</h1>' >index.html")
    run(page, "echo '<p>One hero, two heroes.</p>' | tee -a index.html")
    expect(open_preview(page)).to_have_text("Inflection")
    expect(type_into_terminal(page, "git status --short\n")).to_contain_text("?? index.html")
    page.screenshot(path=os.environ["SCREENSHOT"], full_page=True)
    page.once("dialog", lambda dialog: dialog.accept())
    click(page, "Delete")


# Returns the result of each attempt, as the preview's own script sees it.
ATTEMPTS = """async ([service, name, user]) => {
  const path = `${service}/conversations/${name}`;
  const socket = new WebSocket(`${path.replace("http", "ws")}/terminal?user=${user}`);
  const opened = new Promise((resolve) => { socket.onopen = () => resolve("open"); socket.onerror = () => resolve("refused") });
  const body = JSON.stringify({ command: "touch intruder" });
  await fetch(`${path}/turns?user=${user}`, { method: "POST", mode: "no-cors", body });
  const read = await fetch(`${path}/checkpoints?user=${user}`).then(() => "read", () => "refused");
  let parent = "reached";
  try { top.document.title } catch { parent = "refused" }
  return [await opened, read, parent, document.cookie];
}"""


def test_a_preview_is_only_for_its_user_and_cannot_call_the_service(page, url, ada):
    click(page, "New conversation")
    name = page.locator("#name").inner_text()
    run(page, write_site("Hostile"))
    heading = open_preview(page)
    expect(heading).to_have_text("Hostile")
    with page.expect_response(lambda response: "/turns" in response.url) as forged:
        results = heading.evaluate(f"(_, arguments) => ({ATTEMPTS})(arguments)", [url, name, ada.name])
    assert (results, forged.value.status) == (["refused", "refused", "refused", ""], 403)
    assert "intruder" not in run(page, "ls")

    def status(host, ticket, **headers):
        headers |= {"Host": f"{host}.localhost:8001", "Cookie": f"__Host-preview={ticket}"}
        return requests.get("http://localhost:8001/", headers=headers, timeout=180).status_code

    ticket = page.locator("#preview").get_attribute("src").rpartition("/")[2]
    assert status(name, ticket) == 200
    assert status(name, "") == status("chat-0", ticket) == status(name, "61" + ticket) == 403
    assert status(name, ticket, Origin="http://chat-0.localhost:8001") == 403
    assert requests.post(f"{url}/conversations/{name}/preview?user=eve", timeout=180).status_code == 404
    page.once("dialog", lambda dialog: dialog.accept())
    click(page, "Delete")


def test_an_error_shows_its_reason_and_remedy(page):
    kubectl("create", "secret", "generic", "stranger-keys")
    log_in(page, "stranger")
    page.get_by_role("button", name="New conversation").click()
    expect(page.locator("#error strong")).to_have_text("SecretRefused")
    expect(page.locator("#error p")).to_contain_text("mounts.datalayer.io/mountable")
    kubectl("delete", "secret", "stranger-keys")


def test_the_browser_refuses_injected_markup(page):
    with pytest.raises(Exception, match="TrustedHTML"):
        page.evaluate("markup => { document.body.innerHTML = markup }", MARKUP)


def test_neither_another_site_nor_a_pod_can_call_the_service(page, url):
    assert page.goto(url.replace("localhost", "evil.example")).status == 400
    page.route("http://localhost:9999/", lambda route: route.fulfill(content_type="text/html", body="another site"))
    page.goto("http://localhost:9999/")
    page.set_content(f'<form method="post" action="{url}/conversations"><button>Win</button></form>')
    with page.expect_response(f"{url}/conversations") as forged:
        page.get_by_role("button").click()
    assert forged.value.status == 403
    for pod in replicas().values():
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((pod["status"]["podIP"], 8000))
