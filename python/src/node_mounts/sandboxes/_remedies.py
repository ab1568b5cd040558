"""The remedies that depend on what a sandbox has mounted. None of them loses files."""

from .._bindings import Entries
from .._errors import NodeMountsError, invalid_argument, mount_error
from .._mounts import ROOT_TARGET
from .._types import Json
from ._request import can_sleep


def correct_remedy(error: NodeMountsError, entries: Entries, workdir: str | None, spec: Json) -> None:
    """Replaces the advice to unmount, which a sandbox refuses for its workdir and its root. `spec` is its claim's."""
    if error.reason != "NotGrown":
        return
    kept = "It is mounted with its old size, and keeps its changes. Pass that size="
    if can_sleep(entries, workdir, spec):
        error.remedy = f"{kept}, or remove the cause in the message, call the sandbox's suspend(), and repeat the call."
    elif error.target in (workdir, ROOT_TARGET):
        error.remedy = f"{kept}. It can grow only in a new Pod, which would lose this sandbox's copies and volumes."


def unmount_refusal(target: str, entries: Entries, workdir: str | None, spec: Json) -> NodeMountsError:
    """Returns the error for an unmount of the workdir or the root."""
    remedy = "It stays mounted until the sandbox ends."
    if can_sleep(entries, workdir, spec):
        remedy = "Call suspend(), which unmounts everything, and keeps the workspaces."
    return invalid_argument("targets", f"it is the {'workdir' if target == workdir else 'root'}", target, remedy)


def workspace_is_gone(name: str, target: str) -> NodeMountsError:
    """Returns the error for a sandbox whose Workspace object is missing, or is another one than before."""
    message = f"the sandbox's workspace {name} no longer exists, as after a deletion or the restore of a backup"
    error = mount_error("WorkspaceNotFound", message, target)
    error.remedy = (
        "Call create_sandbox() again, which continues any files that the store has under this name, or else starts"
        " from the base. If a backup has the files, have an administrator restore them first."
    )
    return error
