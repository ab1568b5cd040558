# Sizes and monitoring for production. Pass this file to Helm before your own values, or copy what you need.
# docs/operations/capacity.md explains the sizes.

profile: sandboxes                  # enables workspaces, repositories, Secrets, images and volumes
namespaces: [datalayer-runtimes]    # where the sandboxes run

admission:
  pods:
    requireSeccomp: true            # without a seccomp profile, a sandbox can hide a mount from revocation

agent:
  resources:                        # enough for 20 large saves at once; a CPU limit would prolong their pauses
    requests: {cpu: 250m, memory: 256Mi}

store:
  serviceAccountAnnotations: {}     # for a workload identity, such as {eks.amazonaws.com/role-arn: ARN}
  resources:
    requests: {cpu: 50m, memory: 256Mi}
    limits: {memory: 512Mi}

controller:                         # these values apply to both controllers
  replicas: 2
  nodeSelector: {}                  # nodes without sandboxes, such as {eks.amazonaws.com/nodegroup: system}
  retention: 168h                   # how long a workspace's files are kept after `kubectl delete`
  labels:                           # for pools of your own: only agent-sandbox may link a Pod to a SandboxClaim
    agents.x-k8s.io/claim-uid: ["system:serviceaccount:agent-sandbox-system:agent-sandbox-controller"]
  resources:                        # enough for 100,000 idle workspaces
    requests: {cpu: 100m, memory: 400Mi}
    limits: {memory: 1Gi}

# This block needs the Prometheus operator. Set `release` to the name of your release of kube-prometheus-stack.
monitoring:
  annotations: false
  dashboard: true
  podMonitor: true
  podMonitorLabels: {release: prometheus}
  prometheusRule: true
  prometheusRuleLabels: {release: prometheus}
