"""Stands in for agent-sandbox's controller, on simulated nodes. The soak's test_placement.py has the real one."""

import secrets
import threading
from typing import Self

from agent import Agent
from cluster import Cluster, Json

from node_mounts._api import CLAIMS, SANDBOXES, Resource, owner_reference
from node_mounts._scope import CLAIM_UID_LABEL

POOLS = Resource(CLAIMS.group, CLAIMS.version, "sandboxwarmpools", "SandboxWarmPool")
HINT = "agents.x-k8s.io/sandbox-name"
NODES = [f"node-{number}" for number in range(3)]
READY = {"conditions": [{"type": "Ready", "status": "True"}]}


def controlled_by(o: Json) -> list[Json]:
    return [owner_reference(o["apiVersion"], o["kind"], o["metadata"]) | {"controller": True}]


class WarmPool:
    """Has a Pod on each node. A claim gets the one that it names, or else the oldest. Another replaces it."""

    def __init__(self, cluster: Cluster) -> None:
        self.name = f"pool-{secrets.token_hex(4)}"
        self.failures: dict[str, str] = {}  # the code with which each mount of the target "app" fails, by node
        self.hung: set[str] = set()  # the nodes whose agents report nothing
        self.assigned: list[str] = []  # for each claim so far, the Sandbox that it has got
        self.nodes: dict[str, str] = {}  # by Sandbox
        self.warm: list[str] = []  # the oldest first
        self.agents: dict[str, Agent] = {}  # by the UID of the claim
        self._cluster = cluster
        self._pods = f"/api/v1/namespaces/{cluster.namespace}/pods"
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._pool = self._create(POOLS, {"name": self.name})
        for node in NODES:
            self.add(node)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        self._cluster.call("DELETE", self._cluster.path("mountbindings"))
        for agent in self.agents.values():
            agent.end_pod()
        for claim in self.claims():
            self._cluster.http("DELETE", self.path(CLAIMS, claim["metadata"]["name"]))
        for path in (self.path(SANDBOXES), self._pods):
            self._cluster.call("DELETE", f"{path}?labelSelector=pool={self.name}")

    def path(self, resource: Resource, name: str = "") -> str:
        return f"/apis/{resource.api_version}/namespaces/{self._cluster.namespace}/{resource.plural}/{name}".rstrip("/")

    def claims(self) -> list[Json]:
        claims = self._cluster.call("GET", self.path(CLAIMS))["items"]
        return [claim for claim in claims if claim.get("spec", {}).get("warmPoolRef") == {"name": self.name}]

    def add(self, node: str) -> None:
        labels = {"pool": self.name}
        metadata = {"generateName": "warm-", "labels": labels, "ownerReferences": controlled_by(self._pool)}
        sandbox = self._create(SANDBOXES, metadata)
        name = sandbox["metadata"]["name"]
        spec = {"nodeName": node, "terminationGracePeriodSeconds": 0}
        self._cluster.add_pod(name=name, labels=labels, ownerReferences=controlled_by(sandbox), spec=spec)
        self._cluster.call("PATCH", f"{self._pods}/{name}/status", {"status": READY | {"phase": "Running"}})
        self.nodes[name] = node
        self.warm.append(name)

    def _create(self, resource: Resource, metadata: Json) -> Json:
        return self._cluster.create({"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata})

    def _run(self) -> None:
        while not self._stop.wait(0.05):
            claims = {claim["metadata"]["uid"]: claim for claim in self.claims()}
            for claim in claims.values():
                if "status" not in claim:
                    self._assign(claim)
            for uid in self.agents.keys() - claims.keys():
                self.agents.pop(uid).end_pod()

    def _assign(self, claim: Json) -> None:
        cluster, metadata = self._cluster, claim["metadata"]
        hint = metadata.get("annotations", {}).get(HINT)
        name = hint if hint in self.warm else self.warm[0]
        node = self.nodes[name]
        self.warm.remove(name)
        self.assigned.append(name)
        cluster.call("PATCH", self.path(SANDBOXES, name), {"metadata": {"ownerReferences": controlled_by(claim)}})
        self.add(node)
        pod = cluster.call(
            "PATCH", f"{self._pods}/{name}", {"metadata": {"labels": {CLAIM_UID_LABEL: metadata["uid"]}}}
        )
        agent = Agent(cluster, pod, node)
        agent.failures = {"app": self.failures[node]} if node in self.failures else {}
        agent.paused = node in self.hung
        self.agents[metadata["uid"]] = agent.__enter__()
        cluster.http("PATCH", self.path(CLAIMS, metadata["name"]), {"status": READY | {"sandbox": {"name": name}}})
