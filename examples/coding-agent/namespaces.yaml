apiVersion: v1
kind: Namespace
metadata:
  name: node-mounts-system        # Node Mounts and its store: for admins only
  labels: {pod-security.kubernetes.io/enforce: privileged}
---
apiVersion: v1
kind: Namespace
metadata:
  name: datalayer-runtimes        # the sandboxes
  labels: {pod-security.kubernetes.io/enforce: baseline}
---
apiVersion: v1
kind: Namespace
metadata:
  name: coding-agent              # the service's account and private key, out of reach of sandboxes and Node Mounts
  labels: {pod-security.kubernetes.io/enforce: baseline}
