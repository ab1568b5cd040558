"""Stands in for agent-sandbox's controller, on simulated nodes. The soak's test_placement.py has the real one."""

import secrets
import threading
from typing import Self
from urllib.parse import quote

from agent import Agent
from cluster import Cluster, Json

from node_mounts._api import CLAIMS, POOLS, SANDBOXES, TEMPLATES, Resource, owner_reference
from node_mounts._scope import CLAIM_UID_LABEL, OWNER_LABEL

HINT = "agents.x-k8s.io/sandbox-name"
WARM = "agents.x-k8s.io/warm-pool-sandbox"
NODES = [f"node-{number}" for number in range(10)]
READY = {"conditions": [{"type": "Ready", "status": "True"}]}


def controlled_by(o: Json) -> list[Json]:
    return [owner_reference(o["apiVersion"], o["kind"], o["metadata"]) | {"controller": True}]


class WarmPool:
    """Has a Sandbox on each node. A claim gets the one that it names, or else the oldest. Another replaces it."""

    def __init__(self, cluster: Cluster) -> None:
        self.name = f"pool-{secrets.token_hex(4)}"
        self.ignores_hints = False
        self.failures: dict[str, str] = {}  # the code with which each mount of the target "app" fails, by node
        self.hung: set[str] = set()  # the nodes whose agents report nothing
        self.batch = 1  # no claim is served until so many wait
        self.hints: list[str | None] = []  # for each claim so far, the node of the Sandbox that it has named
        self.assigned: list[str] = []  # for each claim so far, the Sandbox that it has got
        self.nodes: dict[str, str] = {}  # by Sandbox
        self.warm: list[str] = []  # the oldest first
        self._cluster = cluster
        self.agents: dict[str, Agent] = {}  # by the UID of the claim
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._create(TEMPLATES, {"name": self.name}, spec={"podTemplate": {}})
        spec = {"sandboxTemplateRef": {"name": self.name}, "updateStrategy": {"type": "Recreate"}}
        self._create(POOLS, {"name": self.name}, spec=spec, status={"selector": f"{WARM}={self.name}"})
        for node in NODES:
            self.add(node)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        for agent in self.agents.values():
            agent.end_pod()
        for claim in self.claims():
            self._cluster.call("DELETE", self.path(CLAIMS, claim["metadata"]["name"]))
        self._cluster.call("DELETE", f"{self.path(SANDBOXES)}?labelSelector=pool={self.name}")

    def path(self, resource: Resource, name: str = "") -> str:
        return f"/apis/{resource.api_version}/namespaces/{self._cluster.namespace}/{resource.plural}/{name}".rstrip("/")

    def claims(self) -> list[Json]:
        claims = self._cluster.call("GET", self.path(CLAIMS))["items"]
        return [claim for claim in claims if claim.get("spec", {}).get("warmPoolRef") == {"name": self.name}]

    def add(self, node: str, template_hash: str = "first") -> None:
        labels = {WARM: self.name, "pool": self.name, "agents.x-k8s.io/sandbox-template-hash": template_hash}
        metadata = {"generateName": "warm-", "labels": labels}
        metadata["annotations"] = {"agents.x-k8s.io/sandbox-template-ref": self.name}
        name = self._create(SANDBOXES, metadata, status=READY | {"nodeName": node})["metadata"]["name"]
        self.nodes[name] = node
        self.warm.append(name)

    def _create(self, resource: Resource, metadata: Json, **fields: Json) -> Json:
        return self._cluster.create(
            {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata} | fields
        )

    def _run(self) -> None:
        ended: set[str] = set()
        while not self._stop.wait(0.05):
            claims = {claim["metadata"]["uid"]: claim for claim in self.claims()}
            waiting = [claim for claim in claims.values() if "status" not in claim]
            if len(waiting) >= self.batch:
                self.batch = 1
                for claim in waiting:
                    self._assign(claim)
            just_ended = self.agents.keys() - claims.keys()
            ended |= just_ended
            if ended:  # the garbage collector also deletes a MountBinding that is created after its claim's end
                owned = quote(f"{OWNER_LABEL} in ({','.join(ended)})")
                self._cluster.call("DELETE", f"{self._cluster.path('mountbindings')}?labelSelector={owned}")
            for uid in just_ended:
                self.agents.pop(uid).end_pod()

    def _assign(self, claim: Json) -> None:
        cluster, metadata = self._cluster, claim["metadata"]
        hint = metadata["annotations"].get(HINT)
        name = hint if hint in self.warm and not self.ignores_hints else self.warm[0]
        node = self.nodes[name]
        self.warm.remove(name)
        self.hints.append(self.nodes.get(hint))
        self.assigned.append(name)
        adopted = {"labels": {WARM: None}, "ownerReferences": controlled_by(claim)}
        sandbox = cluster.call("PATCH", self.path(SANDBOXES, name), {"metadata": adopted})
        self.add(node)
        labels = {CLAIM_UID_LABEL: metadata["uid"]}
        agent = Agent(cluster, cluster.add_pod(name=name, labels=labels, ownerReferences=controlled_by(sandbox)), node)
        agent.failures = {"app": self.failures[node]} if node in self.failures else {}
        agent.paused = node in self.hung
        self.agents[metadata["uid"]] = agent.__enter__()
        cluster.http("PATCH", self.path(CLAIMS, metadata["name"]), {"status": READY | {"sandbox": {"name": name}}})
