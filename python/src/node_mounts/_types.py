from dataclasses import KW_ONLY, dataclass
from typing import Any, Literal, Protocol

Json = dict[str, Any]
Kind = Literal[
    "files", "shared-folder", "nfs", "git", "cloud-storage", "local-bridge", "secret", "empty", "volume", "image"
]


@dataclass(frozen=True)
class Mount:
    """One directory to mount. `kubectl explain podmounts.spec.mounts` describes the fields; the cluster checks them."""

    target: str
    _: KW_ONLY
    source: str | None = None
    kind: Kind = "files"
    mode: Literal["ro", "rw", "cow"] | None = None
    allow_exec: bool | None = None
    revision: str | None = None
    branch: str | None = None
    depth: int | None = None
    secret: str | None = None
    role: str | None = None
    owner: str | None = None
    size: str | None = None
    snapshot: str | None = None

    def to_dict(self) -> Json:
        """Returns the entry of a PodMounts' spec.mounts."""
        fields = dict(vars(self))
        fields["allowExec"] = fields.pop("allow_exec")
        return {key: value for key, value in fields.items() if value is not None}


@dataclass(frozen=True)
class Pod:
    """The Pod that has this name now. A later Pod of the same name gets no mounts."""

    name: str
    namespace: str


@dataclass(frozen=True)
class Claim:
    """A SandboxClaim of kubernetes-sigs/agent-sandbox."""

    name: str
    namespace: str


class Sandbox(Protocol):
    """A Sandbox or an AsyncSandbox of the package k8s-agent-sandbox."""

    @property
    def claim_name(self) -> str | None: ...

    @property
    def namespace(self) -> str: ...


Destination = Pod | Claim | Sandbox


@dataclass(frozen=True)
class Snapshot:
    """A stored MountSnapshot. It outlives its Pod."""

    name: str
    namespace: str
    target: str
    size_bytes: int
