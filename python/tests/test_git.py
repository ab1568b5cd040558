import math
import threading
import traceback
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from repository import URL, Repository

from node_mounts import Git, GitError, InvalidArgumentError
from node_mounts._git import resolve


@pytest.fixture
def server(repository: Repository) -> Iterator[str]:
    """Serves /app after one dropped connection, and asks for a password for any other path."""
    drops = [True]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if not self.path.startswith("/app/"):
                self.send_response(401)
                self.send_header("WWW-Authenticate", "Basic")
                self.end_headers()
            elif drops:
                drops.pop()
            else:
                self.send_response(200)
                self.end_headers()
                self.wfile.write(f"{repository.first}\trefs/heads/main\n".encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_names_are_resolved_to_commits(repository: Repository) -> None:
    repository.git("tag", "light")
    repository.git("tag", "--annotate", "--message=v1", "v1")
    repository.git("tag", "both")
    repository.git("branch", "fix/main")  # git matches a pattern against the end of a name
    first, second = {"commit": repository.first}, {"commit": repository.commit()}
    repository.git("branch", "both")
    expected = {
        "HEAD": second | {"branch": "main"},
        "main": second | {"branch": "main"},
        "fix/main": first | {"branch": "fix/main"},
        "light": first,
        "v1": first,
        "refs/tags/v1": first,
        "refs/tags/both": first,
        "refs/heads/both": second | {"branch": "both"},
    }
    assert {ref: resolve(Git("app", URL, ref), math.inf) for ref in expected} == expected


def test_a_dropped_connection_is_retried(repository: Repository, server: str) -> None:
    repository.redirect(f"http://{server}/app")
    assert resolve(Git("app", URL, "main"), math.inf)["commit"] == repository.first


def test_no_error_has_the_credentials_of_gits_configuration(repository: Repository, server: str) -> None:
    repository.redirect(f"http://hunter2@{server}/private")
    with pytest.raises(GitError, match="could not read Password") as caught:
        resolve(Git("app", URL), math.inf)
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(
    "url",
    [
        *(
            "https://hunter2@host/a",
            "https://ada:hunter2@host/a",
            "https://ada:hunter2/x@host/a",
            "https://h/a?hunter2",
        ),
        *("ext::sh -c hunter2", "--upload-pack=hunter2", "/hunter2", "file:///hunter2", "git@-ohunter2:a"),
    ],
)
def test_git_never_gets_an_unsafe_url(url: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(InvalidArgumentError) as caught:
        resolve(Git("app", url), math.inf)
    assert "hunter2" not in str(caught.value)
