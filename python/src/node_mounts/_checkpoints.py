"""Converts between a Checkpoint and its forms in the API."""

from collections.abc import Sequence
from datetime import datetime

from ._errors import invalid_argument, mount_error, plain_text
from ._object_names import Names
from ._types import Checkpoint, Json


def parse_checkpoint(fields: Json, workspace: str, namespace: str, names: Names) -> Checkpoint:
    """Returns the checkpoint that has these fields, as in the status.checkpoint of the object `workspace`."""
    return Checkpoint(
        workspace=names.to_plain(workspace),
        namespace=namespace,
        number=fields["number"],
        digest=fields["digest"],
        saved_at=datetime.fromisoformat(fields["savedAt"]),
        note=fields.get("note"),
        added_bytes=fields.get("addedBytes", 0),
        rewound_to=fields.get("rewoundTo"),
        promoted_from=names.to_plain(fields["promotedFrom"]) if "promotedFrom" in fields else None,
        pinned=fields.get("pinned", False),
        omitted=fields.get("omitted"),
        automatic=fields.get("automatic", False),
    )


def select_checkpoint(checkpoint: Checkpoint | int, workspace: str, namespace: str, argument: str) -> Json:
    """Returns the fields `checkpoint` and, if it is known, `digest` that select one of a workspace's checkpoints."""
    if isinstance(checkpoint, Checkpoint):
        # Either name may be an object's. The digest distinguishes the checkpoints of two users with the same name.
        if (plain_text(checkpoint.workspace), checkpoint.namespace) != (plain_text(workspace), namespace):
            message = f"the checkpoint is of {checkpoint.namespace}/{checkpoint.workspace}, not {namespace}/{workspace}"
            raise invalid_argument(argument, message, remedy="Pass a checkpoint of the same workspace.")
        if checkpoint.number == 0:
            message = "the checkpoint is from before the workspace's first mount, and stands for its base"
            raise invalid_argument(argument, message, remedy="Call save_workspace() after mount().")
        return {"checkpoint": checkpoint.number, "digest": checkpoint.digest}
    if type(checkpoint) is not int or checkpoint < 1:
        remedy = "Pass a result of save_workspace() or checkpoints(), or its number."
        raise invalid_argument(argument, f"{checkpoint!r} is neither a Checkpoint nor its number", remedy=remedy)
    return {"checkpoint": checkpoint}


def find_checkpoint(kept: Sequence[Checkpoint], desired: Checkpoint | int, workspace: str) -> Checkpoint:
    """Returns one of the checkpoints that the workspace "NAMESPACE/NAME" keeps."""
    if isinstance(desired, Checkpoint) and f"{desired.namespace}/{desired.workspace}" != workspace:
        raise invalid_argument("checkpoint", f"it is of the workspace {desired.workspace}, and not of {workspace}")
    number = desired.number if isinstance(desired, Checkpoint) else desired
    for checkpoint in kept:
        has_other_content = isinstance(desired, Checkpoint) and checkpoint.digest != desired.digest
        if checkpoint.number == number and not has_other_content:
            return checkpoint
    raise mount_error("CheckpointNotFound", f"the workspace {workspace} has no checkpoint {number!r}")
