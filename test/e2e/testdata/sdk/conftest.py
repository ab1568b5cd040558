import pytest
from lab import OPTIONS, User, claims, kubectl
from node_mounts.sandboxes import SandboxClient


@pytest.fixture(autouse=True)
def no_claim_is_left():
    yield
    left = claims()
    for claim in left:
        kubectl("delete", "mountbinding,sandboxclaim", claim["metadata"]["name"], "--ignore-not-found")
    assert left == []


@pytest.fixture
def sandboxes():
    with SandboxClient(**OPTIONS) as client:
        yield client


@pytest.fixture
def ada():
    return User()


@pytest.fixture(scope="session")
def anyio_backend():
    return "asyncio"
