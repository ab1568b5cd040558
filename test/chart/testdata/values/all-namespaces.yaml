# Everything that can differ, differs.
fullnameOverride: other-mounts
image: {repository: registry.example.org/mounts/agent, tag: "", digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000", pullPolicy: Always}
imagePullSecrets: [{name: registry}]
profile: datalayer
namespaces: ["*"]
events: false
sharedVolume: {claimName: shared-fs, mountPath: /claim, extra: {shard-2: homes-2, removed: null}, keepMounted: true}
kinds:
  git: {enabled: true, timeoutSeconds: 60, checkoutSize: 512Mi, checkoutFiles: 5000, checkoutsKept: "0", memory: 1Gi, user: "4321:4322", caConfigMap: roots, proxy: "http://proxy.example.org:3128", allow: ["10.0.0.7:8443"], deny: [10.0.0.0/8], ports: [3128, 22]}
pods: {annotationPrefix: example.org, volumeName: folders, mountPath: /folders, owner: "0:0", sandboxedRuntimes: []}
apiServer: {port: 6443, cidr: 10.0.0.0/8}
networkPolicy:
  ingressFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}, podSelector: {matchLabels: {app: prometheus}}}]
  nodeCidrs: [10.1.0.0/16, "fd00::/64"]
monitoring:
  annotations: false
  podMonitor: true
  podMonitorLabels: {release: prometheus}
  prometheusRule: true
  prometheusRuleLabels: {release: prometheus}
  runbookBaseUrl: https://books.example.org/
admission:
  grants: {actions: [Warn, Audit], writers: ["system:serviceaccount:ops:operator"], writerGroups: []}
  pods: {actions: [Audit], tokenContainers: [], privilegedInitContainers: [], requireSeccomp: true}
agent:
  root: /data/mounts
  kubeletDir: /data/kubelet/
  maxMountsPerPod: 1000
  maxMountsPerNode: 20000
  healthPort: 9900
  logLevel: debug
  resources: {requests: {cpu: 1, memory: 256Mi}}
  extraEnv: [{name: GODEBUG, value: "madvdontneed=1"}]
  priorityClassName: ""
  nodeSelector: {pool: sandboxes}
  tolerations: [{key: sandbox, operator: Equal, value: "true", effect: NoSchedule}]
  affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: gpu, operator: DoesNotExist}]}]}}}
  podAnnotations: {team: storage}
  podLabels: {team: storage}
  maxUnavailable: 20%
  serviceAccount: {annotations: {owner: storage}}
