# `make docs` generates README.md and values.schema.json from this file. A value has the type of its default, unless
# a line with @schema follows its comment: see internal/dev/docgen/schema.go.
#
# The agent's configuration file has the same keys: see internal/contract/agentconfig.

# Enables what a guide uses; every other value overrides it. `sandboxes`: the kinds `git`, `image`, `persistentVolumeClaim` and `secret`, `copyOnWrite` and `credentials`. `jupyterhub`: the kind `bucket` and `credentials`. `datalayer`: no controller, because the Operator writes the grants.
# @schema {enum: ["", sandboxes, jupyterhub, datalayer]}
profile: ""

# Namespaces whose Pods are served, each with its own Roles. `["*"]` serves all, with ClusterRoles.
# @schema servedNamespaces
namespaces: [datalayer-runtimes]

# Services that run sandboxes with agent-sandbox, by name: `{coding-agent: {pools: {assistants: {image: acme/agent:v1}}}}`. Each gets warm pools, a MountPolicy, a service account with its rights, and a token key: see docs/reference/services.md. Any service also enables what the profile `sandboxes` does.
# @schema services
services: {}

# Allow the agent to read a Secret that a grant names and its Pod owns. Adds a Role with `secrets: get` in each served namespace, and lets the controller read and write Secrets there, to copy those that have opted in. Cannot be combined with serving all namespaces. Off, unless the profile enables it.
# @schema boolean
credentials: null

# Emit Kubernetes events on Pods when their mounts change, or the controller refuses one. Adds Roles.
events: true

# Prefix of every object name. A second release in a cluster needs its own, and its own `agent.root` and `pods.annotationPrefix`.
# @schema {as: label, maxLength: 40}
fullnameOverride: ""

# Allow installing into a served namespace. In that namespace, `pods/exec` then amounts to root on the nodes, and `create pods` gives access to the whole shared volume, the store, the controller's service account and the credentials of mounts.
allowSharedNamespace: false

image:
  # Image repository.
  # @schema {pattern: '^[a-z0-9][a-zA-Z0-9._/:-]*$'}
  repository: ghcr.io/datalayer/node-mounts
  # Image tag. Defaults to the chart's appVersion.
  # @schema {pattern: '^[A-Za-z0-9_][A-Za-z0-9._-]{0,127}$'}
  tag: ""
  # Image digest (`sha256:…`). Takes precedence over the tag.
  # @schema {pattern: '^sha256:[0-9a-f]{64}$'}
  digest: ""
  # Pull policy: `Always`, `IfNotPresent` or `Never`.
  # @schema {enum: [Always, IfNotPresent, Never]}
  pullPolicy: IfNotPresent

# Image pull Secrets: a list of `{name: …}`.
# @schema [reference]
imagePullSecrets: []

# The PersistentVolumeClaim that every agent mounts. It holds home folders and datasets and, without `store.url`, snapshots and workspaces.
sharedVolume:
  # ReadWriteMany PersistentVolumeClaim in the release's namespace that holds the directories to grant. Without one, the kinds `home` and `sharedFolder` are disabled, and another kind must be enabled.
  # @schema name
  claimName: ""
  # Further shared volumes, by name: with `{shard-2: homes-2}`, the source `shard-2/users/ada` is `users/ada` on the claim `homes-2`. A name has up to 32 lower-case letters, digits and dashes, and is not `default`. `null` removes one. Requires `claimName`.
  # @schema extraClaims
  extra: {}
  # Path at which the agent mounts the shared volume. The extra ones are at this path plus `.d/NAME`.
  # @schema path
  mountPath: /mnt/shared-fs
  # Keep the shared volumes mounted while an agent is replaced, with a DaemonSet for each. Use it with CSI drivers that serve a mount from a process that exits with the last Pod using the claim.
  keepMounted: false

# The store keeps workspaces and snapshots. By default it is a directory of the shared volume. For a bucket, see docs/operations/store-in-a-bucket.md.
store:
  # Bucket of the store: `s3://BUCKET[/PREFIX][?region=&endpoint=&use_path_style=]`, `gs://BUCKET[/PREFIX]` or `azblob://CONTAINER[/PREFIX]?storage_account=`. It is public, and holds no credentials. Adds the store proxy, an unprivileged sidecar, to the agents and the workspace controller.
  url: ""
  # Secret in the release's namespace with the bucket's credentials, which may change at any time. Without one, the store proxy uses the cloud's workload identity.
  # @schema name
  secretName: ""
  # Annotations of the service accounts of the agents and the workspace controller, for a workload identity. `azure.workload.identity/client-id` also gives their Pods the label that AKS requires.
  serviceAccountAnnotations: {}
  # Audience of a service account token that only the store proxy gets, as `/var/run/secrets/store/token`. For a workload identity without a webhook or a metadata server, such as Google's Workload Identity Federation.
  # @schema {pattern: '^\S+$'}
  tokenAudience: ""
  # ConfigMap in the release's namespace whose `ca.crt` is trusted for the bucket in addition to the system's CAs.
  # @schema name
  caConfigMap: ""
  # Raise this by one when you replace the store with a backup or a copy: see docs/reference/recovery.md. Mounted workspaces then save their present content to the new store. It can never be lowered.
  # @schema {minimum: 0, maximum: 1000000}
  generation: 0
  # The previous `url`, if only its `endpoint` has changed and both lead to the same data. That needs no new `generation`.
  sameAs: ""
  # Additional environment variables of the store proxy, such as `HTTPS_PROXY`.
  # @schema [envVar]
  extraEnv: []
  # Ports that the NetworkPolicy opens for the bucket, in addition to that of the URL's `endpoint`. Include that of an HTTP proxy, and the `targetPort` of a Service.
  # @schema ports
  ports: [443]
  # NetworkPolicy peers for those ports. Empty allows everything except link-local addresses, metadata services, `networkPolicy.nodeCidrs` and `apiServer.cidr`.
  # @schema [peer]
  egressTo: []
  # Port of the store proxy's `/healthz` and `/metrics`.
  # @schema port
  healthPort: 9809
  # Requests and limits of each store proxy.
  # @schema resources
  resources:
    requests:
      cpu: 50m
      memory: 64Mi
    limits:
      memory: 256Mi

# The kinds that do not need the shared volume. Each is off, unless the profile enables it. Turning one off ends its mounts and deletes no data.
kinds:
  git:
    # Enable the kind `git`: a repository at a commit, fetched once per node and mounted read-only. Private repositories require `credentials`.
    # @schema boolean
    enabled: null
    # Timeout of a git checkout, in seconds.
    # @schema {minimum: 1, maximum: 86400}
    timeoutSeconds: 300
    # Maximum disk usage of one checkout, including its repository.
    # @schema size
    checkoutSize: 2Gi
    # Maximum number of files, directories and links in one checkout, including its repository.
    # @schema {minimum: 100, maximum: 100000000}
    checkoutFiles: 200000
    # Maximum disk usage of cached checkouts that no Pod uses. `0` disables the cache.
    # @schema size
    checkoutsKept: 10Gi
    # Memory limit of one git process. The agent's container runs up to four fetches of four processes each: see `agent.resources`.
    # @schema size
    memory: 256Mi
    # `uid:gid` that git runs as. It must be in the image's `/etc/passwd` and own no files. Defaults to the image's `node-mounts-git` (`61000:61000`), or to `nobody` if the image has no such account.
    # @schema {pattern: '^[1-9][0-9]*:[1-9][0-9]*$'}
    user: ""
    # ConfigMap in the release's namespace whose `ca.crt` git trusts in addition to the system's CAs.
    # @schema name
    caConfigMap: ""
    # Proxy for https repositories.
    # @schema url
    proxy: ""
    # `address:port` of git servers that are allowed although their network is denied.
    # @schema [addressAndPort]
    allow: []
    # CIDRs that git may not connect to, in addition to loopback, link-local, metadata services, the API server, the node and `networkPolicy.nodeCidrs`.
    # @schema [cidr]
    deny: []
    # Ports that the NetworkPolicy opens for git. Include the proxy's port.
    # @schema ports
    ports: [443, 22]
  bucket:
    # Enable the kind `bucket`: S3 buckets, each served by a process in the supervisor. Requires `credentials`.
    # @schema boolean
    enabled: null
    # Path in the image of the filesystem binary for buckets. A binary named `mount-s3` is run as Mountpoint for Amazon S3.
    # @schema path
    program: /usr/local/bin/node-mounts-s3
    # Default region, for Secrets that specify none. Empty detects the region.
    # @schema {pattern: '^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$'}
    region: ""
    # Default endpoint, for Secrets that specify none. Empty means Amazon S3.
    # @schema url
    endpointURL: ""
    # Use path-style URLs (`endpoint/bucket`) instead of `bucket.endpoint`. Ignored for Amazon's endpoints.
    pathStyle: true
    # ConfigMap in the release's namespace whose `ca.crt` is trusted for S3 endpoints in addition to the system's CAs.
    # @schema name
    caConfigMap: ""
    # Maximum disk usage of one mount in the supervisor's cache.
    # @schema size
    cacheSize: 1Gi
    # Memory limit of one mount's process. A process that exceeds it is restarted.
    # @schema size
    memory: 512Mi
    # Allow Secrets to specify an endpoint without TLS.
    insecure: false
    # Hosts, or `host:port`, that Secrets may specify as endpoint although their address is denied.
    # @schema [host]
    allow: []
    # CIDRs that Secrets may not specify as endpoint, in addition to loopback, link-local, metadata services, the API server, the node and `networkPolicy.nodeCidrs`.
    # @schema [cidr]
    deny: []
    # Proxy for all S3 requests. Not supported with `mount-s3`.
    # @schema url
    proxy: ""
    # Ports that the supervisor's NetworkPolicy opens for S3. Include the proxy's port.
    # @schema ports
    ports: [443]
    # NetworkPolicy peers for those ports. Empty allows everything except link-local addresses, metadata services, `networkPolicy.nodeCidrs` and `apiServer.cidr`.
    # @schema [peer]
    egressTo: []
  bridge:
    # Enable the kind `bridge`: users' local folders, each served by a process in the supervisor. Requires `credentials` and `relay.host`.
    # @schema boolean
    enabled: null
    # Maximum disk usage of one bridge's sandbox-only directories (`share --sandbox-only`) in the supervisor's cache, also for inline volumes. `0` allows none.
    # @schema size
    sandboxOnlySize: 5Gi
  nfs:
    # Enable the kind `nfs`: NFS exports that the nodes can reach.
    # @schema boolean
    enabled: null
    # Hosts, addresses and CIDRs of the allowed NFS servers. Empty allows any server except the node itself and link-local addresses.
    # @schema [{type: string, pattern: '^[^,\s]+$'}]
    servers: []
    # How long I/O on an NFS mount waits for the server before it fails with EIO.
    # @schema duration
    timeout: 30s
  secret:
    # Enable the kind `secret`: the keys of a Secret as read-only files in memory. Requires `credentials`.
    # @schema boolean
    enabled: null
  persistentVolumeClaim:
    # Enable the kind `persistentVolumeClaim`: a PersistentVolumeClaim of the Pod's namespace. Requires the controller, and lets it create holder Pods in the served namespaces: see `holders`.
    # @schema boolean
    enabled: null
  image:
    # Enable the kind `image`: the files of an OCI image. Requires the controller and a cluster with image volumes, and lets the controller create holder Pods in the served namespaces: see `holders`.
    # @schema boolean
    enabled: null
    # Mount an image that the node has without asking its registry, as one from `kind load` needs. A Pod then gets the private images on its node without their pull Secrets, and a tag keeps its cached version.
    allowCached: false
    # Where a node may have containerd's `root` directory, without an absolute symlink in the path. The agent reads the `ENV` and `WORKDIR` of an image that is a Pod's root from the first one that has them.
    # @schema {type: array, minItems: 1, items: {type: string, pattern: '^/\S+$'}}
    containerdDirs:
      - /var/lib/containerd
      - /var/lib/rancher/k3s/agent/containerd
      - /var/lib/rancher/rke2/agent/containerd
      - /var/lib/k0s/containerd
      - /var/snap/microk8s/common/var/lib/containerd

copyOnWrite:
  # Enable the mode `cow`, a private writable copy of a repository, an image or a shared folder, and the kind `empty`. The nodes need overlayfs and loop devices. With the controller, and `store.url` or `sharedVolume`, this also enables Workspaces and MountSnapshots. Off, unless the profile enables it.
  # @schema boolean
  enabled: null
  # How long a save may pause the writes to a copy, from `1s` to `5m`. One that needs longer resumes them, and fails with a reason. Raise it for workspaces with a busy database of several GiB, or several 100,000 files that change at once.
  # @schema duration
  maxPause: 10s

# The Pods that are served.
pods:
  # Domain prefix of the annotations and the label. An upgrade cannot change it.
  # @schema name
  annotationPrefix: runtime-pools.datalayer.io
  # Name of the gateway volume in a Pod.
  # @schema label
  volumeName: node-mount-gateway
  # Path at which Pods mount the gateway volume.
  # @schema path
  mountPath: /mnt/datalayer
  # Fallback `uid:gid` of new home folders and of the files of buckets and bridges, where neither the grant's `owner` nor the Pod's `runAsUser`, `runAsGroup` or `fsGroup` gives one.
  # @schema {pattern: '^[0-9]{1,9}:[0-9]{1,9}$'}
  owner: "1000:100"
  # Name prefixes of runtime classes that run Pods in virtual machines, where mounts cannot be revoked.
  # @schema [{type: string, pattern: '^[a-z0-9][-a-z0-9.]*$'}]
  sandboxedRuntimes: [kata]

# The privileged DaemonSet that mounts. Its scheduling values apply to all DaemonSets.
agent:
  # The agent's state directory on the node, for trees, the journal, checkouts and copies.
  # @schema path
  root: /var/lib/datalayer/node-mount-gateway
  # kubelet's root directory on the nodes.
  # @schema path
  kubeletDir: /var/lib/kubelet
  # Maximum number of mounts per Pod.
  # @schema {minimum: 1, maximum: 1000}
  maxMountsPerPod: 32
  # Maximum number of mounts per node.
  # @schema {minimum: 1, maximum: 20000}
  maxMountsPerNode: 512
  # Percentage of free disk space below which the nodes' kubelet evicts Pods: the higher of `imagefs.available` and `nodefs.available`. Copies, checkouts, snapshots and caches stay a margin above it, of 2 to 10 GiB (see docs/operations/capacity.md). `0` lets them fill the disk. Unset, it is kubelet's default of 15, or 1 if kubeadm's ConfigMap `kubelet-config` turns these evictions off, as on kind.
  # @schema {type: integer, minimum: 0, maximum: 70}
  evictionThreshold: null
  # Port of `/healthz`, `/readyz`, `/metrics` and `/gateway`.
  # @schema port
  healthPort: 9808
  # Seconds for which a stopping agent saves its workspaces. Its Pod's grace period is 10 seconds longer.
  # @schema {minimum: 1, maximum: 3600}
  graceSeconds: 25
  # Log level: `debug`, `info`, `warn` or `error`.
  # @schema logLevel
  logLevel: info
  # Requests and limits. Unless it is set, the CPU request is `20m`, or `250m` with `copyOnWrite`: on a busy node, it decides how long a save pauses writes. Reaching the memory limit restarts the agent and leaves mounts in place. An empty memory limit means `512Mi`, plus `128Mi` with `copyOnWrite`, plus 16 times `kinds.git.memory` with that kind (the most that tenants can make git use). `null` removes the limit.
  # @schema resources
  resources:
    requests:
      memory: 64Mi
    limits:
      memory: ""
  # Additional environment variables, as in a container spec.
  # @schema [envVar]
  extraEnv: []
  # Number or percentage of nodes that may be without an agent during an update, including those that are down. Empty means `10%` if the release has over ten agents, and `51%` otherwise or when rendering without a cluster.
  # @schema {type: [integer, string], minimum: 1, maximum: 100000, pattern: '^([1-9][0-9]?|100)%$'}
  maxUnavailable: ""
  # Priority class. Without one, a full node may evict the agent that all its sandboxes depend on, and a node that shuts down stops it before their final saves.
  # @schema optionalName
  priorityClassName: system-node-critical
  # Node selector.
  nodeSelector:
    kubernetes.io/os: linux
  # Tolerations. The default tolerates every taint.
  # @schema [toleration]
  tolerations:
    - operator: Exists
  # Affinity.
  # @schema affinity
  affinity: {}
  # Additional annotations of the agents' Pods.
  podAnnotations: {}
  # Additional labels of the agents' Pods.
  # @schema {propertyNames: {not: {pattern: '^(app\.kubernetes\.io|helm\.sh)/'}}}
  podLabels: {}
  serviceAccount:
    # Annotations of the agents' service account.
    annotations: {}

# The controller that turns MountBinding objects into grants, and manages holders.
controller:
  # Run the controller. A MountPolicy limits what each MountBinding may mount, and an admission policy that is always installed limits who may use it. Requires Kubernetes 1.30. On, unless the profile is `datalayer`.
  # @schema boolean
  enabled: null
  # Install the CRDs of MountBindings, MountSnapshots, Workspaces, RetainedData, MountExports, MountPolicies and MountRestrictions, unless another release owns them. Uninstalling keeps the CRDs and their objects.
  crds: true
  # How long the files of a deleted Workspace or MountSnapshot are retained before they are purged, in days, hours, minutes or seconds. A recreated object adopts them meanwhile, and they count against their owner's `limits.stored`. The files of a deleted namespace stay until an administrator purges them.
  # @schema {pattern: '^[1-9][0-9]{0,5}[hms]$|^[1-9][0-9]{0,3}d$'}
  retention: 168h
  # How often all stored data of each Workspace and MountSnapshot is read, to find damage while a backup still has that data. In days, hours or minutes.
  # @schema {pattern: '^[1-9][0-9]{0,5}[hm]$|^[1-9][0-9]{0,3}d$'}
  checkInterval: 168h
  # How long unsaved workspaces may keep cluster-autoscaler and Karpenter from removing their node, in days, hours or minutes. `0h` turns that off, and removes the right to annotate Nodes.
  # @schema {pattern: '^(0h|[1-9][0-9]{0,5}[hm]|[1-9][0-9]{0,3}d)$'}
  maxNodeProtection: 24h
  # Let the controller create the MountPolicy `default` at startup if there is none. It allows everything in the served namespaces, and only cluster admins and the writers in `admission.grants` may use it. An existing policy is never changed or deleted.
  defaultPolicy: true
  # Groups that may read all MountPolicies, which `node-mounts can-i` requires, and the CLI to choose a policy. Add the groups of the people who use it. Do not add `system:authenticated` on GKE, where that is every Google account.
  # @schema [{type: string, minLength: 1}]
  policyReaders: ["system:serviceaccounts"]
  # Groups that may reach the workspace controller through the API server, which listing checkpoints, reading files, `diff` and `export` require. Policies decide what they may read. Add the groups of the people who use these.
  # @schema [{type: string, minLength: 1}]
  exportGroups: ["system:serviceaccounts"]
  # How often the controller checks that the author of a MountBinding may still use its policy and exec into its Pod.
  # @schema {pattern: '^[1-9][0-9]*(s|m|h)([0-9]+(s|m))*$'}
  recheckInterval: 2m
  # Totals of all authors of one namespace together. The `limits` of a MountPolicy do not bind its owner, who can create any number of service accounts. The objects of services do not count.
  namespaceLimits:
    # MountBindings, MountSnapshots, Workspaces, MountExports and Secrets of bridges. The controllers keep them in memory: see `resources`.
    # @schema {minimum: 1, maximum: 1000000}
    objects: 1000
    # Snapshots and workspaces in the store. On the shared volume, keep it well below its size.
    # @schema size
    stored: 16Ti
  # Pod labels that sources and Secret names may refer to, each with the accounts that may set it: `{node-mounts/home: ["system:serviceaccount:hub:hub"]}`. An admission policy enforces this regardless of `admission`, and makes each label immutable once set.
  # @schema {additionalProperties: {type: array, items: {type: string}}}
  labels: {}
  # IAM roles that bucket mounts may use instead of a Secret: `{taxi-reader: {arn: "arn:aws:iam::111122223333:role/taxi-reader", region: eu-west-1}}`. `region`, `sseKMSKeyID` and `requesterPays` are optional. For servers other than AWS, add `endpointURL` and `stsEndpointURL`.
  # @schema roles
  roles: {}
  serviceAccount:
    # Annotations of the controller's service account, such as the IAM role that may assume `roles`.
    annotations: {}
  # Number of replicas, also of the workspace controller. They run on different nodes if there are several, and a standby takes over within about 35 seconds. Set 1 to be able to drain a cluster's only node.
  # @schema {minimum: 1}
  replicas: 2
  # Priority class, also of the workspace controller.
  # @schema optionalName
  priorityClassName: system-cluster-critical
  # Node selector, also of the workspace controller, whose nodes must be able to reach the store.
  nodeSelector:
    kubernetes.io/os: linux
  # Tolerations, also of the workspace controller. The default replaces the replica of a lost node after 30 seconds instead of five minutes.
  # @schema [toleration]
  tolerations:
    - {key: CriticalAddonsOnly, operator: Exists}
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
  # Requests and limits, also of the workspace controller. With less than 1Gi, several crafted reads at once can restart that.
  # @schema resources
  resources:
    requests:
      cpu: 100m
      memory: 64Mi
    limits:
      memory: 1Gi

# The kinds `persistentVolumeClaim` and `image` are mounted from holders: small Pods that the controller creates in the tenant's namespace and on its node, for which kubelet mounts the claim or the image.
holders:
  # How long an unused holder stays, so that the next grant of its volume or image need not wait for a Pod to start. The holder of a claim that only one node or Pod can use ends at once, unless the volume is local.
  # @schema duration
  linger: 5m
  # How many unused holders stay on a node, in all namespaces together. Each takes a Pod slot and an IP address. The least recently used end first.
  # @schema {minimum: 0, maximum: 1000}
  maxIdlePerNode: 4
  # How long a holder that is drained, preempted or deleted by hand keeps its volume for existing mounts. It is raised to outlast the tenants' own grace period. When kubelet preempts a holder, it starts no Pod for that long.
  # @schema {pattern: '^([0-9]+(s|m|h))+$'}
  gracePeriod: 10m
  # Image of the holders' container: any image with `sh`, `mkdir`, `rmdir` and `sleep`. Defaults to `image`. The served namespaces must be able to pull it without the release's `imagePullSecrets`.
  # @schema {pattern: '^\S+$'}
  image: ""
  # Requests and limits. Those that are not set are zero, or the least that a LimitRange allows, so that a holder fits on a full node and in an exhausted quota.
  # @schema resources
  resources: {}
  # Additional labels of the holders, such as `sidecar.istio.io/inject: "false"`.
  podLabels: {}
  # Additional annotations of the holders, such as `gke-gcsfuse/volumes: "true"`.
  podAnnotations: {}
  # Prefixes of the images that mutating webhooks put into holders, such as a CSI driver's sidecar or a mirror of `image`. A stolen token of the controller can run them with any command.
  # @schema [{type: string, pattern: '^\S+$'}]
  injectedImages: []
  # CSI drivers of shared filesystems whose volumes are allowed although the driver declares `attachRequired`, such as `cephfs.csi.ceph.com`. Do not list drivers of disks.
  # @schema [{type: string, pattern: '^[a-zA-Z0-9]([a-zA-Z0-9._-]*[a-zA-Z0-9])?$'}]
  allowAttach: []

# The supervisor is an unprivileged Pod on each node that runs the FUSE processes of buckets and bridges. Upgrades do not restart it: delete its Pod to replace it.
supervisor:
  # Log level: `debug`, `info`, `warn` or `error`.
  # @schema logLevel
  logLevel: info
  # Seconds that a terminating supervisor keeps serving its mounts, so that Pods that are evicted with it can save. It exits as soon as none is left. Use the grace period of your Pods.
  # @schema {minimum: 0, maximum: 3600}
  shutdownDelaySeconds: 30
  # Seconds that the processes get to upload pending writes when the supervisor shuts down.
  # @schema {minimum: 1, maximum: 3600}
  graceSeconds: 25
  # Requests and limits. Do not set a memory limit: one process could get all of them killed. `kinds.bucket.memory` limits each process.
  # @schema resources
  resources:
    requests:
      cpu: 20m
      memory: 64Mi

# The relay connects the two ends of a bridge: a folder on a user's computer, and its mount.
relay:
  # Host name of the relay. Bridges may connect to no other host, so all are refused while it is empty.
  # @schema host
  host: ""
  # Port of the relay.
  # @schema port
  port: 443
  # Allow bridges to connect to the relay without TLS.
  allowInsecure: false
  # ConfigMap in the release's namespace whose `ca.crt` is trusted for the relay in addition to the system's CAs.
  # @schema name
  caConfigMap: ""
  # CIDR of the relay, for the NetworkPolicy.
  # @schema cidr
  cidr: ""
  # Namespace of the relay, for the NetworkPolicy.
  # @schema label
  namespace: ""
  # Labels of the relay's Pods, for the NetworkPolicy.
  podSelector: {}
  # Run a relay in the release's namespace.
  deploy: false
  # Secret with the relay's `key` and admin `token`, each at least 16 characters. If empty, Helm generates one and keeps it across upgrades. Required if the chart is rendered without a cluster, as by Argo CD.
  # @schema name
  existingSecret: ""
  # Size of the claim that persists the bridges and users. If empty, there is no claim, and all bridges and user tokens are lost when the relay's Pod is replaced. Uninstalling keeps it.
  # @schema {pattern: '^([0-9]+(\.[0-9]+)?(k|M|G|T|Ki|Mi|Gi|Ti)?)?$'}
  stateSize: 1Gi
  # StorageClass of that claim. Empty uses the cluster's default.
  # @schema name
  storageClass: ""
  # Additional relay flags, such as its limits (see docs/reference/flags.md#node-mounts-relay).
  extraArgs: []
  # Node selector.
  nodeSelector:
    kubernetes.io/os: linux
  # Tolerations.
  # @schema [toleration]
  tolerations: []
  # Requests and limits. The memory limit is sized for the default `--max-connections`.
  # @schema resources
  resources:
    requests:
      cpu: 20m
      memory: 64Mi
    limits:
      memory: 1Gi
  ingress:
    # Create an Ingress that exposes the relay over HTTPS at `relay.host`.
    enabled: false
    # IngressClass. Empty uses the cluster's default.
    # @schema name
    className: ""
    # Secret with the TLS certificate for `relay.host`. Empty uses the ingress controller's default.
    # @schema name
    tlsSecret: ""
    # Annotations of the Ingress. The defaults raise ingress-nginx's timeouts, because connections last for hours.
    annotations:
      nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
      nginx.ingress.kubernetes.io/proxy-send-timeout: "3600"

apiServer:
  # Port of the API server's endpoint, as shown by `kubectl get endpointslices -n default`. 0 opens the common ports 443, 6443, 8443 and 16443.
  # @schema {minimum: 0, maximum: 65535}
  port: 0
  # CIDR of the API server. Empty allows any address.
  # @schema cidr
  cidr: ""

networkPolicy:
  # Install NetworkPolicies. They limit the agent's egress to DNS, the API server, the store's bucket and (with that kind) git, and the supervisor's to DNS, buckets and the relay. The relay gets no egress.
  enabled: true
  # NetworkPolicy peers that may reach the health and metrics port. Empty allows every namespace that is not served.
  # @schema [peer]
  ingressFrom: []
  # NetworkPolicy peers that may reach the port of exports, which only the API server needs. Empty allows the namespaces that are not served (only `kube-system` if all are), and an `ipBlock` of all addresses, with which some network plugins also match Pods.
  # @schema [peer]
  exportsFrom: []
  # CIDRs of the nodes. Needed if the network plugin does not allow kubelet's probes by default.
  # @schema [cidr]
  nodeCidrs: []
  # Addresses of a DNS cache on each node, such as NodeLocal DNSCache. EKS's VPC CNI blocks link-local ones that are not listed.
  # @schema [cidr]
  dnsCacheCidrs: [169.254.20.10/32]
  # Include IPv6 addresses in the policies. Set `false` for Azure Network Policy Manager, which ignores a whole policy that has one. On, unless Helm finds that plugin in the cluster.
  # @schema boolean
  ipv6: null

monitoring:
  # Add the `prometheus.io/scrape`, `port` and `path` annotations to the Pods.
  annotations: true
  # Install a PodMonitor for the agents, the controllers, the store proxies and the relay. Requires the Prometheus operator's CRD.
  podMonitor: false
  # Labels by which the Prometheus operator selects the PodMonitor.
  podMonitorLabels: {}
  # Install the Grafana dashboard as a ConfigMap, for Grafana's sidecar.
  dashboard: false
  # Labels by which the sidecar selects the ConfigMap.
  dashboardLabels:
    grafana_dashboard: "1"
  # Install the alerts. Requires the Prometheus operator's CRD.
  prometheusRule: false
  # Labels by which the Prometheus operator selects the rules.
  prometheusRuleLabels: {}
  # Base URL of the alerts' runbooks.
  runbookBaseUrl: https://github.com/datalayer/node-mounts/blob/main/docs/runbooks

# ValidatingAdmissionPolicies. They require Kubernetes 1.30.
admission:
  # Restricts who may write grants and their status, in all namespaces.
  grants:
    # Install the policy. Without it, every account that can create or patch a Pod, even through a Job, can mount any directory. This also installs the policies that protect holders, as the kinds `persistentVolumeClaim` and `image` do.
    enabled: true
    # Validation actions: `Deny`, or `Warn` and `Audit`.
    # @schema actions
    actions: [Deny]
    # User names that may write grants, such as `system:serviceaccount:NAMESPACE:NAME`. The controller and users (not service accounts) with `cluster-admin` rights always may.
    # @schema [{type: string, pattern: '^\S+$'}]
    writers: []
    # Groups that may write grants, in addition to `writers`.
    # @schema [{type: string, pattern: '^\S+$'}]
    writerGroups: ["system:masters", "kubeadm:cluster-admins"]
    # Service accounts of the Pods that receive grants. They may never write grants.
    # @schema [name]
    runtimeServiceAccounts: [datalayer-runtimes-sa]
  # Protects the agents' Pods from `grants.runtimeServiceAccounts`, and the release's Roles from the admins of served namespaces. Limits the controllers to their own Secrets, Leases and MountPolicy.
  agents:
    # Install the policy.
    enabled: true
    # Validation actions: `Deny`, or `Warn` and `Audit`.
    # @schema actions
    actions: [Deny]
  # Prevents kubernetes-sigs/agent-sandbox objects from copying grants onto Pods. Has no effect without agent-sandbox.
  sandboxes:
    # Install the policy.
    enabled: true
    # Validation actions: `Deny`, or `Warn` and `Audit`.
    # @schema actions
    actions: [Deny]
  # Validates the spec of Pods with the gateway label.
  pods:
    # Install the policy.
    enabled: true
    # Validation actions: `Deny`, or `Warn` and `Audit`.
    # @schema actions
    actions: [Deny]
    # Containers that run no user code. They may mount the token of a service account that can write grants or patch Pods.
    # @schema [label]
    tokenContainers: [companion]
    # Init containers that may be privileged.
    # @schema [label]
    privilegedInitContainers: [block-cloud-metadata]
    # Reject containers without a seccomp profile, instead of warning. Without a profile, a tenant can hide a mount from revocation.
    requireSeccomp: false

# The value names of Datalayer's chart. Each that is set replaces the value in its description.
nodeMountGateway:
  # Run the gateway. With `false`, the agents stay but mount no grants; the CSI driver is not affected.
  enabled: true
  # `sharedVolume.claimName`.
  # @schema optionalName
  sharedFilesystemClaim: null
  # `sharedVolume.mountPath`.
  # @schema path
  sharedFilesystemMountPath: null
  # `agent.root`.
  # @schema path
  root: null
  # `namespaces`, with one entry. Empty means all.
  # @schema {type: string, pattern: '^([a-z0-9]([-a-z0-9]*[a-z0-9])?)?$', maxLength: 63}
  namespace: null
  # `agent.maxMountsPerPod`.
  # @schema {type: integer, minimum: 1, maximum: 1000}
  maxMountsPerPod: null
  # `agent.maxMountsPerNode`.
  # @schema {type: integer, minimum: 1, maximum: 20000}
  maxMountsPerNode: null
  # `credentials`.
  # @schema boolean
  credentials: null
  # `kinds.bridge.enabled`.
  # @schema boolean
  localBridges: null
  # `kinds.bucket.enabled`.
  # @schema boolean
  buckets: null
  # `kinds.git.enabled`.
  # @schema boolean
  repositories: null
  # `kinds.git.timeoutSeconds`.
  # @schema {type: integer, minimum: 1, maximum: 86400}
  cloneTimeoutSeconds: null

# Datalayer's CSI driver for inline volumes.
driver:
  # Run only the gateway. `false` adds the CSI driver `local.csi.datalayer.io`, which mounts users' local folders as inline volumes and requires `relay.host`.
  gatewayOnly: true
  # Replaces `relay.allowInsecure`.
  # @schema boolean
  allowInsecureRelay: null

# The sidecar that registers the CSI driver with kubelet.
registrar:
  image:
    # Image repository.
    repository: registry.k8s.io/sig-storage/csi-node-driver-registrar
    # Image tag.
    tag: v2.15.0
