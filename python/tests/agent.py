import hashlib
import json
import secrets
import subprocess
import tempfile
import threading
from datetime import UTC, datetime
from pathlib import Path
from typing import Self

from cluster import GATEWAY, Cluster, Json, adas, built, until
from kubernetes.utils import parse_quantity

NODE = "node-a"
ROOT = "sha256:" + "1" * 64  # of its final saves, which have no packs
UNKNOWN_COMMIT = "bad0" * 10


def copy_key(m: Json) -> str:
    """Is grant.Mount.CopyKey."""
    fields = [m.get(key, "") for key in ("target", "user", "kind", "source", "revision")]
    quoted = " ".join(json.dumps(field) for field in [*fields, m.get("snapshot", "") + m.get("workspace", "")])
    return hashlib.sha256(f"[{quoted}]".encode()).hexdigest()[:24]


def read_head(directory: Path) -> Json:
    files = sorted(directory.glob("records/*.json"), key=lambda file: int(file.stem))
    return dict(json.loads(files[-1].read_text().splitlines()[0]))


def commit(directory: Path, head: Json) -> bool:
    """Writes a workspace's next record, as package records does. Returns False if the controller has come first."""
    body = json.dumps(head | {"number": head["number"] + 1})
    partial = directory / f"partial-{secrets.token_hex(4)}"
    partial.write_text(2 * f'{body}\n"sha256:{hashlib.sha256(body.encode()).hexdigest()}"\n')
    try:
        (directory / "records" / f"{head['number'] + 1}.json").hardlink_to(partial)
    except FileExistsError:
        return False
    finally:
        partial.unlink()
    return True


def store_files(directory: Path, files: dict[str, str | bytes]) -> None:
    with tempfile.TemporaryDirectory() as content:
        for name, data in files.items():
            Path(content, name).write_bytes(data.encode() if isinstance(data, str) else data)
        subprocess.run([built("clients"), "store", content, directory], check=True)


def workspace_directory(cluster: Cluster, name: str) -> Path:
    store_id: str = cluster.call("GET", cluster.path("workspaces", adas(name)))["status"]["storeID"]
    return cluster.store / cluster.namespace / store_id


def save_files(cluster: Cluster, workspace: str, **files: str | bytes) -> None:
    """Adds a checkpoint with real content, whoever has the workspace, and waits until its status shows that."""
    directory = workspace_directory(cluster, workspace)
    store_files(directory, files)
    path = cluster.path("workspaces", adas(workspace))
    number = read_head(directory)["checkpoints"][-1]["number"]

    def is_shown() -> bool:
        o = cluster.call("GET", path)
        o["metadata"]["labels"] = {"touched": secrets.token_hex(4)}  # no agent reports on an unmounted one
        cluster.http("PUT", path, o)
        return bool(o["status"].get("checkpoint", {}).get("number") == number)

    until(is_shown)


class Agent:
    """Reports on one Pod as its node would, and keeps its copies. The tests change the public attributes."""

    def __init__(self, cluster: Cluster, pod: Json, node: str = NODE) -> None:
        self._node = node
        self.pod: str = pod["metadata"]["name"]
        self.uid: str = pod["metadata"]["uid"]
        self.failures: dict[str, str] = {}  # the codes without their prefix, by target
        self.save_failure = ""  # the code, without its prefix, with which requested saves fail
        self.save_report: Json = {}  # while it is set, no workspace is saved
        self.can_grow = True  # whether an existing copy gets a larger size
        self.refusal = ""  # the reason with which rewinds and drops of history end; without one, they stay pending
        self.paused = False
        self._cluster = cluster
        self._path = f"/api/v1/namespaces/{cluster.namespace}/pods/{self.pod}"
        self._copies: dict[str, Json] = {}  # by target, user and base
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def granted(self) -> dict[str, Json]:
        annotations = self._cluster.call("GET", self._path)["metadata"].get("annotations", {})
        return {m["target"]: m for m in json.loads(annotations.get(f"{GATEWAY}-mounts", "{}")).get("mounts", [])}

    def end_pod(self) -> None:
        self.__exit__()
        for copy in self._copies.values():
            if "workspace" in copy:
                self._release(copy)
        self._cluster.call("DELETE", self._path)

    def _run(self) -> None:
        while not self._stop.wait(0.05):
            pod = self._cluster.call("GET", self._path)
            before = pod["metadata"].get("annotations", {})
            after = before if self.paused else self._report(before)
            if after != before:
                pod["metadata"]["annotations"] = after
                self._cluster.http("PUT", self._path, pod)  # a conflict is retried

    def _report(self, annotations: dict[str, str]) -> dict[str, str]:
        grant = json.loads(annotations.get(f"{GATEWAY}-mounts", '{"hash": "", "mounts": []}'))
        discards = json.loads(annotations.get(f"{GATEWAY}-discards", "[]"))
        self._copies = {
            key: copy | {"mounted": False}
            for key, copy in self._copies.items()
            if {"id": copy["id"], "user": copy["user"]} not in discards
        }
        failed = self.failures | {m["target"]: "MOUNT_FAILED" for m in grant["mounts"] if UNKNOWN_COMMIT in m.values()}
        for m in grant["mounts"]:
            if m["mode"] == "cow" and m["target"] not in failed and not self._mount_copy(m):
                failed[m["target"]] = "WORKSPACE_IN_USE"
        entries = {m["target"]: m for m in grant["mounts"] if m["target"] not in failed}
        workspaces = {key: copy for key, copy in self._copies.items() if "workspace" in copy}
        for key, copy in workspaces.items():
            if not copy["mounted"] and not self.save_report:
                self._release(self._copies.pop(key))
        reports: Json = {}
        if grant["hash"] or self._copies or discards or failed:
            reports["ready"] = {
                "hash": grant["hash"],
                "state": "degraded" if failed else "ready",
                "mounted": list(entries),
                "failed": {target: f"NODE_MOUNT_GATEWAY_{code}" for target, code in failed.items()},
                "messages": dict.fromkeys(failed, "the node's details"),
                "copies": list(self._copies.values()),
            }
        saves = json.loads(annotations.get(f"{GATEWAY}-save-requests", "{}"))
        open_copies = [copy for copy in self._copies.values() if "workspace" in copy]
        if open_copies:
            reports["workspace-reports"] = {c["id"]: self._describe(c, saves.get(c["id"])) for c in open_copies}
        own = (f"{GATEWAY}-ready", f"{GATEWAY}-workspace-reports")
        others = {key: value for key, value in annotations.items() if key not in own}
        return others | {f"{GATEWAY}-{key}": json.dumps(value) for key, value in reports.items()}

    def _describe(self, copy: Json, request: Json | None) -> Json:
        report: Json = {"workspace": copy["workspace"]}
        if request and "number" in request and copy["mounted"]:
            report["requested"] = {"number": request["number"], "uid": request.get("uid", "")} | self._save(copy)
        report |= self._last_save(copy) | self.save_report
        if request and self.refusal:
            report |= self._refuse(self._directory(copy["workspace"]))
        return report

    def _last_save(self, copy: Json) -> Json:
        """Reports a checkpoint of save_files as the copy's own, because the controller reads only after a report."""
        try:
            head = read_head(self._directory(copy["workspace"]))
        except (IndexError, FileNotFoundError):  # it was purged, or a commit has come between
            return {}
        if head.get("writer", {}).get("id") != copy["id"] or not head.get("checkpoints"):
            return {}
        return {"record": head["checkpoints"][-1]["number"]}

    def _refuse(self, directory: Path) -> Json:
        """Ends the pending requests, and returns what the report has of that."""
        for kind in ("rewind", "drop"):
            head = read_head(directory)
            if head.get(kind, {}).get("pending"):
                result = {"request": head[kind]["request"], "reason": self.refusal, "message": "the node's details"}
                commit(directory, head | {kind: result})
        head = read_head(directory)
        return {"record": head["number"], "rewind": head.get("rewind", {}).get("request", 0)}

    def _mount_copy(self, m: Json) -> bool:
        if (key := copy_key(m)) not in self._copies:
            base = " ".join(m.get(key, "") for key in ("kind", "source", "revision", "snapshot"))
            copy = {"id": secrets.token_hex(8), "target": m["target"], "user": m["user"], "base": base, "key": key}
            if "workspace" in m and not self._open(m, copy):
                return False
            self._copies[key] = copy
        if self.can_grow or "size" not in self._copies[key]:
            self._copies[key]["size"] = int(parse_quantity(m.get("size", "4Gi")))
        self._copies[key]["mounted"] = True
        return True

    def _directory(self, workspace: str) -> Path:
        return self._cluster.store / self._cluster.namespace / workspace.split("@")[1]

    def _open(self, m: Json, copy: Json) -> bool:
        head = read_head(directory := self._directory(m["workspace"]))
        if "writer" in head and not head.get("released"):
            if m.get("takeover") != head["writer"]["id"]:
                return False
            head["takeovers"] = [{"number": head["number"] + 1, "from": head["writer"]}]
            copy["changes_lost"] = {"cause": "takeover", "saved_at": "2026-01-01T00:00:00Z"}
        writer = {"id": copy["id"], "node": self._node, "pod": self.pod, "pod_uid": self.uid}
        if not commit(
            directory, head | {"writer": writer, "released": False, "used_at": datetime.now(UTC).isoformat()}
        ):
            return self._open(m, copy)
        copy["workspace"] = m["workspace"]
        return True

    def _release(self, copy: Json) -> None:
        head = read_head(directory := self._directory(copy["workspace"]))
        if head.get("writer", {}).get("id") == copy["id"]:
            checkpoint = {"number": head["number"] + 1, "root": ROOT, "saved_at": "2026-01-01T00:00:00Z"}
            if not commit(directory, head | {"released": True, "checkpoints": head.get("checkpoints") or [checkpoint]}):
                self._release(copy)

    def _save(self, copy: Json) -> Json:
        """Stores a first checkpoint, without files, and returns what the report of a requested save adds."""
        if self.save_failure:
            return {"failure": {"code": f"NODE_MOUNT_GATEWAY_{self.save_failure}", "message": "the node's details"}}
        if not read_head(directory := self._directory(copy["workspace"])).get("checkpoints"):
            store_files(directory, {})
        newest = read_head(directory)["checkpoints"][-1]
        return {"checkpoint": {"number": newest["number"], "digest": newest["root"]}}
