# Code generated from _async.py by `make generate`. DO NOT EDIT.

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Self

from kubernetes.client import ApiClient

from ._errors import NodeMountsError
from ._export import MAX_READ_BYTES
from ._history import promotion_overrides
from ._input import Duration
from ._mounts import Mount
from ._operations import Operations, note_failed_unmount
from ._scope import Scope, default_namespace
from ._sync_transport import SyncTransport, as_context_manager, run_blocking
from ._types import (
    ArchiveSummary,
    Checkpoint,
    Copy,
    Destination,
    Diff,
    Listing,
    Loss,
    Output,
    PatchSummary,
    Progress,
    Remains,
    RetainedData,
    Rewound,
    Snapshot,
    Status,
    WorkspaceStatus,
)
from ._workspaces import log_progress


class Client:
    """Mounts directories into running Pods, and manages workspaces and snapshots.

    Threads, or the tasks of one event loop, may share a client. The constructor takes these arguments:

    - `policy` names the MountPolicy that authorizes the calls.
    - `namespace` applies to names without a namespace. It defaults to the namespace of the service account or
      kubeconfig, or to "default" if you pass `api_client`.
    - `api_client` is a Kubernetes client. By default the Pod's service account is used, or else the kubeconfig.
    - `progress` receives a `Progress` while a call waits for a workspace. By default, progress goes to the logger
      `node_mounts` at the level INFO.

    The methods share these arguments:

    - `into` and `of` take a `Pod`, a `Claim`, a sandbox object, or the name of a Pod.
    - Pods, workspaces and snapshots are named as "NAME" or "NAMESPACE/NAME".
    - `user` is the user that a service acts for, which requires the RBAC verb `delegate` on the policy. Ordinary users
      omit it. Workspace and snapshot names are private to each `user`, so pass the same `user` to every call.
    - `timeout`, like every duration, is a number of seconds or a `timedelta`.

    Calls raise `InvalidArgumentError` for an invalid argument, `MountError` if the operation fails, `ApiError` if a
    Kubernetes request fails, and `WaitTimeoutError` after `timeout`. A call that fails, is interrupted or is
    canceled undoes nothing, and is safe to repeat. A deletion returns whether it has found anything, and warns if it
    has not.
    """

    def __init__(
        self,
        *,
        policy: str = "default",
        namespace: str | None = None,
        api_client: ApiClient | None = None,
        progress: Callable[[Progress], object] = log_progress,
    ) -> None:
        self._transport = SyncTransport(api_client)
        namespace = namespace or ("default" if api_client else default_namespace())
        self._call = partial(Operations, self._transport, policy, namespace, progress)

    @as_context_manager
    def mount(self, into: Destination, *mounts: Mount, user: str | None = None, timeout: Duration = 120) -> "Mounted":
        """Mounts directories into a Pod or a sandbox, and waits until all of them are mounted.

        Use the result as a context manager to unmount at the end of a block.

        Raises `PolicyDeniedError` if the policy does not allow a mount, `TargetTakenError` if a target is in use, and
        `GitError` if a branch or tag cannot be resolved. After a failure, correct the call and repeat it.
        """
        return Mounted(*run_blocking(self._call(timeout).mount(into, mounts, user)), self)

    def unmount(self, of: Destination, *targets: str, user: str | None = None, timeout: Duration = 120) -> list[str]:
        """Unmounts `targets`, waits for the unmounts, and returns the targets that were found.

        The mounts may come from this package, the CLI or the Go client. Writable copies keep their changes. For a
        workspace, the call waits until the final save is stored. If a service omits `user`, the call applies to every
        user that the service acts for.

        Raises `HeldError` if a process in the Pod still uses a mount.
        """
        return run_blocking(self._call(timeout).unmount(of, targets, user))

    def status(self, of: Destination, *, user: str | None = None, timeout: Duration = 120) -> Status:
        """Returns the current state of a Pod or a sandbox and its mounts, without waiting for them to be ready."""
        return run_blocking(self._call(timeout).status(of, user))

    def copies(self, of: Destination, *, user: str | None = None, timeout: Duration = 120) -> list[Copy]:
        """Lists the user's writable copies in a Pod: unmounted copies, and copies that a client mounted."""
        return run_blocking(self._call(timeout).copies(of, user))

    def discard(
        self, of: Destination, *copies: Copy | str, user: str | None = None, timeout: Duration = 120
    ) -> list[Copy]:
        """Unmounts writable copies, deletes their changes, and returns the discarded copies.

        Pass results of `copies`, or a target to discard every copy at that target. Raises `InvalidArgumentError` if a
        workspace is mounted at the target.
        """
        return run_blocking(self._call(timeout).discard(of, copies, user))

    def reset(self, of: Destination, target: str, *, user: str | None = None, timeout: Duration = 120) -> None:
        """Deletes the changes in the writable copy at `target`, and waits for a fresh copy of the same base.

        Raises `MountError` if no copy is mounted there, and `InvalidArgumentError` if the mount is a workspace.
        """
        run_blocking(self._call(timeout).reset(of, target, user))

    def snapshot(
        self,
        of: Destination,
        target: str,
        *,
        name: str | None = None,
        ttl: Duration | None = None,
        user: str | None = None,
        timeout: Duration = 600,
    ) -> Snapshot:
        """Saves the workspace that is mounted at `target`, and copies the checkpoint into a snapshot.

        The snapshot is deleted after `ttl`. Without `ttl`, it is kept until you delete it. Repeating a call with the
        same `name` returns the existing snapshot, with a warning.

        Raises `WorkspaceRequiredError` if the mount is not a workspace.
        """
        return run_blocking(self._call(timeout).snapshot(of, target, name, ttl, user))

    @as_context_manager
    def fork(
        self,
        workspace: Checkpoint | str,
        into: Destination,
        *,
        name: str = "",
        target: str | None = None,
        user: str | None = None,
        timeout: Duration = 600,
        **options: Any,
    ) -> "Mounted":
        """Creates a fork of a workspace, and mounts the fork into a Pod or a sandbox.

        Pass a `Checkpoint` to fork that state, or a workspace's name to save and fork its current state. `target`
        defaults to where the original workspace was last mounted. `options` are passed to `Workspace`.

        Without a `name`, the fork is a temporary workspace, and its name is in the result's `workspaces`. Unmounting
        does not delete the fork: call `delete_workspace` when you no longer need it.
        """
        return Mounted(*run_blocking(self._call(timeout).fork(workspace, into, name, target, user, options)), self)

    def delete_snapshot(
        self, snapshot: Snapshot | str, *, retain: bool = False, user: str | None = None, timeout: Duration = 120
    ) -> bool:
        """Deletes a snapshot, if it exists, and permanently purges its content unless `retain` is true.

        With `retain=True`, the content is kept for the retention period, as after `kubectl delete`. Copies that started
        from the snapshot are not affected.
        """
        return run_blocking(self._call(timeout).snapshots.delete(snapshot, user, retain=retain))

    def workspaces(
        self,
        *,
        user: str | None = None,
        author: str | None = None,
        namespace: str | None = None,
        timeout: Duration = 120,
    ) -> list[WorkspaceStatus]:
        """Lists the workspaces in a namespace.

        Pass `user` to list the workspaces of a service's user, or `author` to list the workspaces that a Kubernetes
        user created. Without a filter, the result omits only the workspaces of services that use other policies.
        """
        return run_blocking(self._call(timeout).workspaces.find(namespace, user, author))

    def workspace(self, workspace: str, *, user: str | None = None, timeout: Duration = 120) -> WorkspaceStatus:
        """Returns the status of a workspace. Raises `MountError` if the workspace does not exist."""
        return run_blocking(self._call(timeout).workspaces.status(workspace, user))

    def save_workspace(
        self, workspace: str, *, note: str | None = None, user: str | None = None, timeout: Duration = 600
    ) -> Checkpoint:
        """Saves a workspace, and returns a checkpoint that contains everything written before the call.

        `note` describes the checkpoint in one line of at most 200 bytes. If no file changed and there is no new note,
        the call returns the newest existing checkpoint. If the Pod has ended, the call waits for the final save.

        A workspace with an image or Git base must be mounted before its first checkpoint. Until then, the result is
        checkpoint 0, without a note, which can only be read.

        Raises `MountError` if the save fails. If the save omits a file, such as a device, the call warns, and sets the
        result's `omitted`.
        """
        return run_blocking(self._call(timeout).history.save(workspace, note, user))

    def rewind(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: Duration = 600
    ) -> Rewound:
        """Restores a workspace's files to a checkpoint, and waits until its Pod, if any, sees them.

        The current state is saved first. To undo the rewind, rewind to the result's `previous`. After a timeout or an
        interrupt, the call spends up to 10 more seconds canceling the rewind, and the exception reports whether the
        cancellation succeeded.

        Raises `CheckpointNotFoundError` if the checkpoint is not in the history, and `WorkspaceBusyError` if a process
        uses the mount. Under gVisor, the rewind proceeds and the process gets I/O errors instead.
        """
        return run_blocking(self._call(timeout).history.rewind(workspace, checkpoint, user))

    def promote(
        self,
        workspace: str,
        fork: Checkpoint | str,
        *,
        force: bool = False,
        overwrite_ignored: bool = False,
        user: str | None = None,
        timeout: Duration = 600,
    ) -> Rewound:
        """Replaces a workspace's files with the files of one of its forks, without merging.

        Pass the fork's name to save and promote its current state, or pass a `Checkpoint` of the fork. The fork is not
        deleted. To undo the promotion, rewind to the result's `previous`.

        Raises `ParentChangedError` if the workspace's files or Git refs have changed since the fork, or since the
        fork's last promotion. Logs, caches and build output that Git ignores do not count, and in a root only the
        image's WORKDIR does. `force=True` drops all changes, and `overwrite_ignored=True` those to files that Git
        ignores. The result names them.

        Raises `WorkspaceBusyError` if a process uses the mount. `rewind` describes timeouts and gVisor.
        """
        overrides = promotion_overrides(force, overwrite_ignored)
        return run_blocking(self._call(timeout).history.promote(workspace, fork, overrides, user))

    def pin(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: Duration = 120
    ) -> None:
        """Protects a checkpoint from pruning until you call `unpin`.

        Raises `LimitExceededError` if the workspace would exceed 16 pins or its history budget, and
        `CheckpointNotFoundError` if the checkpoint is not in the history.
        """
        run_blocking(self._call(timeout).history.pin(workspace, checkpoint, user))

    def unpin(
        self, workspace: str, checkpoint: Checkpoint | int, *, user: str | None = None, timeout: Duration = 120
    ) -> None:
        """Removes a checkpoint's pin, if any. The checkpoint is still kept while a fork depends on it."""
        run_blocking(self._call(timeout).history.unpin(workspace, checkpoint, user))

    def drop_history(
        self,
        workspace: str,
        *,
        before: Checkpoint | int | None = None,
        user: str | None = None,
        timeout: Duration = 1800,
    ) -> Remains:
        """Permanently deletes older checkpoints, and the data that only they use.

        `before` is the oldest checkpoint to keep. By default the call saves the workspace, and keeps only that
        checkpoint. The result lists other places that may still contain the deleted files.

        Raises `CheckpointPinnedError` if a checkpoint to delete is pinned, or a fork depends on it.
        """
        return run_blocking(self._call(timeout).history.drop(workspace, before, user))

    def snapshot_workspace(
        self,
        workspace: str,
        *,
        checkpoint: Checkpoint | int | None = None,
        recovered: str | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        user: str | None = None,
        timeout: Duration = 600,
    ) -> Snapshot:
        """Copies a state of a workspace into a snapshot. The workspace need not be mounted.

        By default the snapshot contains the current state. Pass `checkpoint` for an earlier state, or `recovered` with
        an ID from `WorkspaceStatus.recovered` for changes that were recovered from a lost node.

        The snapshot is deleted after `ttl`. Without `ttl`, it is kept until you delete it. Repeating a call with the
        same `name` returns the existing snapshot, with a warning.
        """
        return run_blocking(self._call(timeout).snapshots.take(workspace, checkpoint, recovered, name, ttl, user))

    def take_over(self, workspace: str, writer: str, *, user: str | None = None, timeout: Duration = 120) -> None:
        """Releases a workspace from a lost node. The next Pod resumes without that node's unsaved changes.

        Pass `WorkspaceStatus.writer` as `writer`. If a sandbox has mounted the workspace, the call also releases that
        sandbox's other workspaces and ends its Pod, so that `create_sandbox` or a wake gets a new one.
        """
        run_blocking(self._call(timeout).take_over(workspace, writer, user))

    def accept_damage(self, workspace: str, damage: str, *, user: str | None = None, timeout: Duration = 120) -> None:
        """Lets the next Pod resume a workspace without its damaged files.

        `damage` is the value that the message in `WorkspaceStatus.damage` names, such as "damaged-3".
        """
        run_blocking(self._call(timeout).workspaces.accept_damage(workspace, damage, user))

    def accept_loss(self, workspace: str, *losses: str, user: str | None = None, timeout: Duration = 120) -> None:
        """Acknowledges lost changes, which clears the warning about them and deletes nothing.

        Pass the writer ID or the "record-NUMBER" that the warning names.
        """
        run_blocking(self._call(timeout).workspaces.accept_loss(workspace, losses, user))

    def discard_recovered(
        self, workspace: str, *writers: str, user: str | None = None, timeout: Duration = 120
    ) -> bool:
        """Deletes changes that were recovered from lost nodes.

        Pass IDs from `WorkspaceStatus.recovered`. Changes that these writers store later are deleted too.
        """
        return run_blocking(self._call(timeout).workspaces.discard_recovered(workspace, writers, user))

    def delete_workspace(
        self,
        workspace: str,
        *,
        retain: bool = False,
        force: bool = False,
        user: str | None = None,
        timeout: Duration = 120,
    ) -> bool:
        """Deletes a workspace, if it exists, and permanently purges its files unless `retain` is true.

        With `retain=True`, the files are kept for the retention period, as after `kubectl delete`.

        A mounted workspace needs `force=True`. A sandbox that uses it as its working directory is then terminated. If
        any other Pod mounts it, the call waits for the unmount.

        Raises `MountError` with the reason WorkspaceInUse if the workspace is mounted, and `CheckpointPinnedError` if
        forks still depend on the files to purge.
        """
        return run_blocking(self._call(timeout).workspaces.delete(workspace, user, retain=retain, force=force))

    def set_secret(
        self,
        name: str,
        data: Mapping[str, str | bytes],
        *,
        user: str,
        namespace: str | None = None,
        timeout: Duration = 120,
    ) -> None:
        """Creates a Secret for a service's user, or replaces all its keys.

        `name` contains `$(user)`, as in "$(user)-keys", and the service's entry in the chart must list it. The files in
        running Pods change a moment after the call, and later commands get the new variables. No call reads a Secret.

        Raises `ApiError` with the reason Forbidden if the Secret exists and belongs to another user or service.
        """
        run_blocking(self._call(timeout).secrets.set(name, data, user, namespace))

    def delete_secret(self, name: str, *, user: str, namespace: str | None = None, timeout: Duration = 120) -> bool:
        """Deletes a Secret of a service's user, if it exists.

        `name` is as for `set_secret`. Its files disappear from running Pods, but a process keeps what it has read.
        """
        return run_blocking(self._call(timeout).secrets.delete(name, user, namespace))

    def delete_user(self, user: str, *, namespace: str | None = None, timeout: Duration = 600) -> bool:
        """Permanently deletes the sandboxes, mounts, workspaces, snapshots and retained data of a service's user.

        The call waits until the files are purged. It does not delete home folders, objects under other policies,
        or Pods that no `SandboxClient` claimed for the user. Delete the user's Secrets with `delete_secret`.
        """
        return run_blocking(self._call(timeout).users.delete(user, namespace))

    def retained(
        self, *, namespace: str | None = None, user: str | None = None, timeout: Duration = 120
    ) -> list[RetainedData]:
        """Lists the retained data of deleted workspaces and snapshots. Pass `user` to list only that user's data."""
        return run_blocking(self._call(timeout).retained.find(namespace, user))

    def purge(self, data: RetainedData, *, timeout: Duration = 120) -> bool:
        """Permanently deletes an item that `retained` returned, and waits until the files are gone."""
        return run_blocking(self._call(timeout).retained.purge(data))

    def checkpoints(self, workspace: str, *, user: str | None = None, timeout: Duration = 120) -> list[Checkpoint]:
        """Lists the checkpoints that a workspace keeps, oldest first."""
        return run_blocking(self._call(timeout).export(None, workspace, user).checkpoints())

    def listdir(
        self,
        path: str = "",
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        user: str | None = None,
        timeout: Duration = 120,
    ) -> Listing:
        """Lists a directory of a snapshot or a workspace, without a Pod.

        Pass either `snapshot` or `workspace`. For a workspace, `checkpoint` defaults to the newest checkpoint, and 0
        selects the state that the workspace started from. `path` is relative to the mount, and symlinks are not
        followed. The listing includes the files of a Git base, but not the files of an image.

        Raises `MountError` with the reason FileNotFound if the directory does not exist.
        """
        return run_blocking(self._call(timeout).export(snapshot, workspace, user, checkpoint).listdir(path))

    def read(
        self,
        path: str,
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        max_bytes: int = MAX_READ_BYTES,
        user: str | None = None,
        timeout: Duration = 600,
    ) -> bytes:
        """Returns the content of a regular file in a snapshot or a workspace, without a Pod.

        Pass either `snapshot` or `workspace`. For a workspace, `checkpoint` defaults to the newest checkpoint. `path`
        is relative to the mount, and symlinks are not followed.

        Raises `MountError` if the file does not exist, and `InvalidArgumentError` if it is larger than `max_bytes`.
        """
        return run_blocking(self._call(timeout).export(snapshot, workspace, user, checkpoint).read(path, max_bytes))

    def diff(
        self,
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        since: Checkpoint | int | None = None,
        ignored: bool = False,
        user: str | None = None,
        timeout: Duration = 600,
    ) -> Diff:
        """Lists the changed files in a snapshot, or in a checkpoint of a workspace.

        `checkpoint` defaults to the newest checkpoint. To include the latest changes of a mounted workspace, call
        `save_workspace` first. `since` is the checkpoint to compare with. It defaults to the base commit or image, or
        for a fork to the state that was forked. A fork of a fork also takes the `Checkpoint` that was forked first.

        Unless `ignored` is true, the result omits `.git` and the untracked files that Git ignores, and names them in
        `ignored_paths`.
        """
        return run_blocking(
            self._call(timeout).export(snapshot, workspace, user, checkpoint, since).diff(ignored=ignored)
        )

    def patch(
        self,
        to: Output,
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        since: Checkpoint | int | None = None,
        ignored: bool = False,
        user: str | None = None,
        timeout: Duration = 1800,
    ) -> PatchSummary:
        """Writes the changes in a snapshot or a workspace as a patch for `git apply`.

        `to` is a path or a binary stream. A file at that path is replaced only on success. After an exception, discard
        anything that was written to a stream. `diff` describes the arguments that select the changes.
        """
        export = self._call(timeout).export(snapshot, workspace, user, checkpoint, since)
        return run_blocking(export.patch(to, ignored=ignored))

    def archive(
        self,
        to: Output,
        path: str = "",
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        ignored: bool = False,
        user: str | None = None,
        timeout: Duration = 1800,
    ) -> ArchiveSummary:
        """Writes all files of a snapshot or a workspace as a tar, or those of the directory `path`.

        The members keep their paths in the mount. Unless `ignored` is true, the tar omits the files that Git ignores.
        It never includes `.git`. `patch` describes `to`, and `listdir` describes `checkpoint`.
        """
        export = self._call(timeout).export(snapshot, workspace, user, checkpoint)
        return run_blocking(export.archive(to, path, ignored=ignored))

    def export(
        self,
        to: Output,
        *,
        snapshot: Snapshot | str | None = None,
        workspace: str | None = None,
        checkpoint: Checkpoint | int | None = None,
        since: Checkpoint | int | None = None,
        path: str | None = None,
        git: bool = False,
        user: str | None = None,
        timeout: Duration = 1800,
    ) -> str | None:
        """Writes the added and modified files of a snapshot or a workspace as a tar, and returns any warning.

        The tar includes files that `.gitignore` excludes. Pass `path` to write the content of one file instead. `diff`
        describes `checkpoint` and `since`.

        `to` is a path or a binary stream. A file at that path is replaced only on success. After an exception, discard
        anything that was written to a stream.

        `git=True` also includes `.git`, and Git settings and hooks in other places. Running Git in such an export can
        execute code from the sandbox.
        """
        return run_blocking(
            self._call(timeout).export(snapshot, workspace, user, checkpoint, since).write(to, path, git)
        )

    def close(self) -> None:
        """Closes the client's connections, unless you passed `api_client`. Nothing is unmounted."""
        run_blocking(self._transport.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass(frozen=True)
class Mounted:
    """The result of a client's `mount` or `fork`.

    As a context manager, it unmounts the targets at the end of the block. Unmounting does not discard changes.
    """

    targets: tuple[str, ...]
    """The targets that the call mounted."""
    commits: Mapping[str, str]
    """The commit of each Git mount, by target."""
    workspaces: Mapping[str, str]
    """The name of each workspace, by target."""
    changes_lost: Mapping[str, Loss]
    """The workspaces that were resumed without their latest changes, by target."""
    _scope: Scope = field(repr=False)
    _client: Client = field(repr=False, compare=False)

    def unmount(self, *, timeout: Duration = 120) -> None:
        """Unmounts the targets, and waits up to `timeout` seconds for the unmounts and final saves.

        Raises `HeldError` if a process in the Pod still uses a mount.
        """
        run_blocking(self._client._call(timeout).unmount_in(self._scope, self.targets))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, original: BaseException | None, _traceback: object) -> None:
        try:
            self.unmount()
        except NodeMountsError as error:
            note_failed_unmount(original, error)
