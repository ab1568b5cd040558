# The comment above a value is its line in README.md: `make docs` writes the table from this
# file. values.schema.json says which values are accepted.

# What every name begins with. Two releases in one cluster need two names.
fullnameOverride: ""

# Allow the release's namespace to be one whose Pods are served. Then `pods/exec` there is root on the nodes, and `create pods` reaches the whole claim, the controller's account and the credentials of mounts.
allowSharedNamespace: false

image:
  # Registry and name of the image.
  repository: ghcr.io/datalayer/node-mounts
  # Tag; empty: the chart's appVersion.
  tag: ""
  # Digest (`sha256:…`); wins over the tag.
  digest: ""
  # When kubelet pulls it: `Always`, `IfNotPresent` or `Never`.
  pullPolicy: IfNotPresent

# Secrets for the registry: a list of `{name: …}`.
imagePullSecrets: []

# kubelet's folder on the nodes. Every path beneath it follows.
kubeletDir: /var/lib/kubelet

# The container `driver`, which is the agent.
driver:
  # Run the gateway alone. `false` adds the CSI driver `local.csi.datalayer.io`, for folders of people's computers as inline volumes. Needs `relay.host`.
  gatewayOnly: true
  # Let bridges dial a relay without TLS.
  allowInsecureRelay: false
  # Port of `/healthz`, `/readyz`, `/metrics` and `/gateway`.
  healthPort: 9808
  # `debug`, `info`, `warn` or `error`.
  logLevel: info
  # Requests and limits. A memory limit that is reached restarts the agent; mounts stay. An empty one is `512Mi`, and with `repositories` 16 times `git.memory` more, the most that tenants can make git take; `null`: none.
  resources:
    requests:
      cpu: 20m
      memory: 64Mi
    limits:
      memory: ""
  # More environment variables: a list as in a container.
  extraEnv: []
  # More flags of the agent (see docs/reference/agent-flags.md).
  extraArgs: []

nodeMountGateway:
  # Run the gateway. `false` leaves the CSI driver alone (`driver.gatewayOnly: false`).
  enabled: true
  # The ReadWriteMany claim, in the release's namespace, with the folders to grant. Without one, `files`, `shared-folder` and `""` are off, and `repositories`, `nfs` or `buckets` must be on.
  sharedFilesystemClaim: ""
  # Where the agent mounts that claim.
  sharedFilesystemMountPath: /mnt/shared-fs
  # The agent's own folder on the node: trees and journal.
  root: /var/lib/datalayer/node-mount-gateway
  # Namespace whose Pods are served; empty: all, with a ClusterRole in place of a Role.
  namespace: datalayer-runtimes
  # Namespaces whose Pods are served, each with its own Roles. If not empty, it replaces `namespace`.
  namespaces: []
  # Mounts one Pod may have.
  maxMountsPerPod: 32
  # Mounts all Pods of one node may have together.
  maxMountsPerNode: 512
  # Let the agent read a Secret that a grant names and its Pod owns (a Role with `secrets: get` in each served namespace). Not possible while all namespaces are served.
  credentials: false
  # Serve `local-bridge`: folders of people's own computers, each by a process in the supervisor. Needs `credentials` and `relay.host`.
  localBridges: false
  # Serve `cloud-storage`: buckets of S3, each by a process in the supervisor. Needs `credentials`.
  buckets: false
  # Serve `git`: a repository at a commit, fetched to the node's disk once and bound read-only. A private one needs `credentials`.
  repositories: false
  # Serve `nfs`: exports that the nodes reach, beside the claim.
  nfs: false
  # Hosts, addresses and networks that exports may be mounted from; empty: any that is not the node itself or local to its link.
  nfsServers: []
  # How long a call into an export waits for its server before it fails with EIO.
  nfsTimeout: 30s
  # Seconds a checkout may take. Used with `repositories`.
  cloneTimeoutSeconds: 300
  git:
    # Disk that one checkout may take, its repository included.
    checkoutSize: 2Gi
    # Files, folders and links that one checkout may have, its repository included.
    checkoutFiles: 200000
    # Disk that all checkouts may take together, those in use included: beyond it nothing is fetched.
    checkoutsTotal: 50Gi
    # Percent of the disk, in bytes and in files, that checkouts leave free. kubelet evicts Pods below 10 by default.
    checkoutsFree: 10
    # Disk that checkouts which no Pod uses may take together; `0`: none is kept.
    checkoutsKept: 10Gi
    # Memory of one process of git. Four repositories are fetched at once in the agent's container, each by up to four processes: see `driver.resources`.
    memory: 256Mi
    # Who runs git, as `uid:gid`: somebody in the image's `/etc/passwd` who owns nothing. Empty: the image's `node-mounts-git` (`61000:61000`); `nobody` in an image without.
    user: ""
    # ConfigMap in the release's namespace whose `ca.crt` git trusts beside the system's certificates.
    caConfigMap: ""
    # Proxy for https repositories.
    proxy: ""
    # `address:port` of servers that may be fetched from although they are on a network that is refused.
    allow: []
    # Addresses and networks that nothing is fetched from, beside loopback, link-local, metadata services, the API server, the node and `networkPolicy.nodeCidrs`.
    deny: []
    # Ports that the NetworkPolicy opens for git, the proxy's included.
    ports: [443, 22]
  s3:
    # What serves a bucket as a filesystem: a file of the image. `mount-s3` is used as Mountpoint for Amazon S3.
    program: /usr/local/bin/node-mounts-s3
    # Region of buckets whose Secret names none. Empty: it is detected.
    region: ""
    # Endpoint of buckets whose Secret names none; empty: Amazon's.
    endpointURL: ""
    # Ask for `endpoint/bucket` in place of `bucket.endpoint`. Amazon's endpoints are asked in their own way.
    pathStyle: true
    # ConfigMap in the release's namespace whose `ca.crt` servers are trusted by beside the system's certificates.
    caConfigMap: ""
    # Disk that one mount may take, in the supervisor's cache.
    cacheSize: 1Gi
    # Memory that the process of one mount may take; beyond it, it is started anew.
    memory: 512Mi
    # Let a Secret name an endpoint without TLS.
    insecure: false
    # Hosts, or `host:port`, that a Secret may name although their address is refused.
    allow: []
    # Addresses and networks that a Secret may not name, beside loopback, link-local, metadata services, the API server, the node and `networkPolicy.nodeCidrs`.
    deny: []
    # Proxy for all requests to buckets. `mount-s3` uses none.
    proxy: ""
    # Ports that the supervisor's NetworkPolicy opens, the proxy's included.
    ports: [443]
    # Where those ports are opened to: NetworkPolicy peers. Empty: everywhere but link-local addresses, metadata services, `networkPolicy.nodeCidrs` and `apiServer.cidr`.
    egressTo: []
  # Write Kubernetes events on Pods when their mounts change (a Role of its own).
  events: true
  # Domain of the annotations and the label.
  annotationPrefix: runtime-pools.datalayer.io
  # Name of the gateway volume in a Pod.
  volumeName: node-mount-gateway
  # Where Pods mount that volume.
  mountPath: /mnt/datalayer
  # Who is given a home folder that the agent makes, as `uid:gid`.
  owner: "1000:100"
  # Runtime classes, by prefix, whose Pods are virtual machines, which the node's mounts do not reach.
  sandboxedRuntimes: [kata]

# A Pod on each node that only holds the claim mounted, for CSI drivers whose mount is a process
# that ends with the last Pod using the claim.
claimHolder:
  # Run it.
  enabled: false
  # Requests and limits of the holder.
  resources:
    requests:
      cpu: 1m
      memory: 8Mi
    limits:
      memory: 32Mi

# The supervisor, a Pod on each node without privileges, runs the filesystems that are processes. It is there with
# `nodeMountGateway.buckets`, and is replaced only when somebody deletes its Pod.
supervisor:
  # `debug`, `info`, `warn` or `error`.
  logLevel: info
  # Disk that the caches of all mounts of a node may take. kubelet ends a supervisor that has more, unless `priorityClassName` is one of the system's, as it is by default.
  cacheSizeLimit: 50Gi
  # Seconds that the processes have to store what was written when the supervisor is ended.
  graceSeconds: 25
  # Requests and limits. There is no memory limit: it would end the processes of all mounts for one of them; each has a limit of its own, `nodeMountGateway.s3.memory`.
  resources:
    requests:
      cpu: 20m
      memory: 64Mi

# Where both ends of a bridge meet: a folder of somebody's computer, and the mount of it.
relay:
  # The only host a bridge may dial.
  host: ""
  # The relay's port.
  port: 443
  # ConfigMap in the release's namespace whose `ca.crt` the relay is trusted by beside the system's certificates.
  caConfigMap: ""
  # Addresses of the relay, for the NetworkPolicy.
  cidr: ""
  # Namespace of the relay, for the NetworkPolicy.
  namespace: ""
  # Labels of the relay's Pods, for the NetworkPolicy.
  podSelector: {}
  # Run a relay in the release's namespace.
  deploy: false
  # Secret with the relay's `key` and its admin `token`, 16 characters or more each. Empty: the chart makes one and keeps it. Where manifests are rendered without a cluster, as by Argo CD, name one: else each rendering makes others.
  existingSecret: ""
  # Size of the claim that remembers the bridges. Empty: there is none, and everything that is shared ends when the relay's Pod is replaced.
  stateSize: 1Gi
  # StorageClass of that claim; empty: the cluster's default.
  storageClass: ""
  # More flags of the relay, such as its limits (see docs/reference/relay-flags.md).
  extraArgs: []
  # Requests and limits. The memory is enough for `--max-connections` as it is by default.
  resources:
    requests:
      cpu: 20m
      memory: 64Mi
    limits:
      memory: 1Gi
  ingress:
    # Let people's computers reach the relay, as `https://` and `relay.host`.
    enabled: false
    # Its IngressClass; empty: the cluster's default.
    className: ""
    # Secret with the certificate for `relay.host`; empty: the controller's own.
    tlsSecret: ""
    # Its annotations. Connections last for hours: ingress-nginx is told so.
    annotations:
      nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
      nginx.ingress.kubernetes.io/proxy-send-timeout: "3600"

# The controller of PodMounts: folders in running Pods as objects of Kubernetes.
controller:
  # Run it. It may write grants, so every account that may create PodMounts can mount any folder.
  enabled: false
  # Install the CRD, unless another release owns it. An uninstall leaves it, with its objects.
  crds: true
  # Labels of Pods that sources may use, each with the accounts that may set it: `{hub.jupyter.org/username: ["system:serviceaccount:hub:hub"]}`. An admission policy enforces this, whatever `admission` is set to, and keeps such a label from changing once it is set.
  labels: {}
  # IAM roles that mounts of buckets may name in place of a Secret: `{taxi-reader: {arn: "arn:aws:iam::111122223333:role/taxi-reader", region: eu-west-1}}`. `region` is optional. For servers other than AWS also `endpointURL` and `stsEndpointURL`.
  roles: {}
  serviceAccount:
    # Annotations of the controller's service account, such as the IAM role with which it may assume the others.
    annotations: {}
  # How many there are. One works, and the others wait.
  replicas: 1
  # Requests and limits.
  resources:
    requests:
      cpu: 10m
      memory: 64Mi
    limits:
      memory: 256Mi

# The CSI registrar, a sidecar of the CSI driver: it tells kubelet where the driver is.
registrar:
  image:
    # Registry and name of the registrar's image.
    repository: registry.k8s.io/sig-storage/csi-node-driver-registrar
    # Its tag.
    tag: v2.15.0

apiServer:
  # Port of the API server's own address, as `kubectl get endpointslices -n default` shows it. 0: 443, 6443, 8443 and 16443, one of which nearly every cluster has.
  port: 0
  # Addresses of the API server; empty: any.
  cidr: ""

networkPolicy:
  # Restrict the agent's traffic to DNS, the API server, its own port and, with `repositories`, git's; and the supervisor's to DNS and buckets. The relay dials nobody.
  enabled: true
  # Who may reach the agent's port: NetworkPolicy peers. Empty: every namespace but those whose Pods are served.
  ingressFrom: []
  # Addresses of the nodes, where the network does not let kubelet's probes through by itself.
  nodeCidrs: []

monitoring:
  # Put `prometheus.io/scrape`, `port` and `path` on the agents' Pods.
  annotations: true
  # Install the alerts. Needs the Prometheus operator's CRD.
  prometheusRule: false
  # Labels the Prometheus operator selects rules by.
  prometheusRuleLabels: {}
  # Where the alerts' runbooks are.
  runbookBaseUrl: https://github.com/datalayer/node-mounts/blob/main/docs/runbooks

# ValidatingAdmissionPolicies. They need Kubernetes 1.30.
admission:
  # Who may write grants and their status.
  grants:
    # Install the policy. Without it, every account that can create or patch a Pod, also through a Job, can mount any folder.
    enabled: true
    # What happens to a request that breaks it: `Deny`, or `Warn` and `Audit`.
    actions: [Deny]
    # User names that may write grants, such as `system:serviceaccount:NAMESPACE:NAME`. The controller may too, and so may users (not service accounts) with the rights of `cluster-admin`.
    writers: []
    # Groups that may write grants beside `writers`.
    writerGroups: ["system:masters", "kubeadm:cluster-admins"]
    # One more user name that may write grants. `node-mounts install` sets it to the user who installs first.
    installedBy: ""
    # Service accounts of the Pods that are granted to. They never write grants.
    runtimeServiceAccounts: [datalayer-runtimes-sa]
  # Protects the agents' Pods from the accounts of `grants.runtimeServiceAccounts`, and the release's Roles from the admins of served namespaces.
  agents:
    # Install the policy.
    enabled: true
    # What happens to a request that breaks it: `Deny`, or `Warn` and `Audit`.
    actions: [Deny]
  # Whether objects of kubernetes-sigs/agent-sandbox may bring grants onto Pods. Harmless where it is not installed.
  sandboxes:
    # Install the policy.
    enabled: true
    # What happens to an object that breaks it: `Deny`, or `Warn` and `Audit`.
    actions: [Deny]
  # What a Pod with the gateway's label may look like.
  pods:
    # Install the policy.
    enabled: true
    # What happens to a Pod that breaks it: `Deny`, or `Warn` and `Audit`.
    actions: [Deny]
    # Containers that run no user code. They may hold the token of a service account that may write grants or change Pods.
    tokenContainers: [companion]
    # Init containers that may be privileged.
    privilegedInitContainers: [block-cloud-metadata]
    # Refuse containers without a seccomp profile, instead of warning. Without one, a tenant can hide a mount from revocation.
    requireSeccomp: false

# The agents' priority: without one, a full node evicts what every sandbox on it needs.
priorityClassName: system-node-critical
# Where agents run.
nodeSelector:
  kubernetes.io/os: linux
# Taints they tolerate; by default all.
tolerations:
  - operator: Exists
# More about where they run.
affinity: {}
# More annotations of the agents' Pods.
podAnnotations: {}
# More labels of the agents' Pods.
podLabels: {}
# `maxSurge` stays 0: a second agent on a node waits for the first one's lock.
updateStrategy:
  # How many nodes may be without an agent during an update: a number or a percentage.
  maxUnavailable: 1
# Seconds an agent has to end. It takes no mount away.
terminationGracePeriodSeconds: 30

serviceAccount:
  # Annotations of the agents' service account.
  annotations: {}
