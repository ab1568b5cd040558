# Prerequisites of the first mount: storage for the folders, and a Pod that can receive mounts.
apiVersion: v1
kind: Namespace
metadata:
  name: node-mounts-system        # the agents and the claim: for admins only
  labels:
    pod-security.kubernetes.io/enforce: privileged
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: shared
  namespace: node-mounts-system
spec:
  accessModes: [ReadWriteOnce]    # enough for one node; use ReadWriteMany for more
  resources:
    requests:
      storage: 1Gi
---
apiVersion: v1
kind: Namespace
metadata:
  name: datalayer-runtimes        # the Pods that receive folders
---
apiVersion: v1
kind: Pod
metadata:
  name: sandbox
  namespace: datalayer-runtimes
  labels:
    runtime-pools.datalayer.io/node-mount-gateway: "true"
  annotations:
    kubectl.kubernetes.io/default-container: sandbox
spec:
  automountServiceAccountToken: false
  securityContext:
    runAsUser: 1000
    runAsGroup: 100
    seccompProfile: {type: RuntimeDefault}
  initContainers:
  - name: wait-for-mounts         # holds the Pod back until its node has an agent
    image: ghcr.io/datalayer/node-mounts:0.1.0
    command: [node-mounts-sandbox, wait]
    volumeMounts:
    - {name: node-mount-gateway, mountPath: /mnt/datalayer, mountPropagation: HostToContainer}
  containers:
  - name: sandbox
    image: busybox:1.37
    command: [sleep, infinity]
    volumeMounts:
    - name: node-mount-gateway
      mountPath: /mnt/datalayer
      mountPropagation: HostToContainer
  volumes:
  - name: node-mount-gateway
    emptyDir: {medium: Memory, sizeLimit: 1Mi}
