"""Lets the API server's service proxy reach a port on loopback, which no endpoint may have as its address."""

import select
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from cluster import Cluster

POD_IP = "10.244.0.2"


class Handler(BaseHTTPRequestHandler):
    def do_CONNECT(self) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", int(self.path.split(":")[1]))) as pod:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            other = {pod: self.connection, self.connection: pod}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                other[ready].sendall(data)


@contextmanager
def tunnel() -> Iterator[str]:
    """Yields the API server's HTTPS_PROXY."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def add_service(cluster: Cluster, name: str, port_name: str, port: int) -> None:
    pod = cluster.add_pod(prepared=False)
    target = {"kind": "Pod", "namespace": cluster.namespace, "name": pod["metadata"]["name"]}
    path = f"/api/v1/namespaces/{cluster.namespace}/pods/{target['name']}/status"
    cluster.call("PUT", path, pod | {"status": {"podIP": POD_IP}})
    metadata = {"name": name, "labels": {"kubernetes.io/service-name": name}}
    spec = {"ports": [{"name": port_name, "port": 443}]}
    cluster.create({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
    endpoints = {
        "addressType": "IPv4",
        "endpoints": [{"addresses": [POD_IP], "targetRef": target, "conditions": {"ready": True}}],
        "ports": [{"name": port_name, "port": port}],
    }
    cluster.create({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata} | endpoints)
    # The proxy of Kubernetes 1.34 reads Endpoints instead.
    subset = {"addresses": [{"ip": POD_IP, "targetRef": target}], "ports": endpoints["ports"]}
    cluster.call(
        "POST", f"/api/v1/namespaces/{cluster.namespace}/endpoints", {"metadata": metadata, "subsets": [subset]}
    )
