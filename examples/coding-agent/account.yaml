# What the service may do: claim sandboxes, and mount for its users what policy.yaml allows. It can read no Secret, and
# can neither create a Pod nor exec into one.
apiVersion: v1
kind: ServiceAccount
metadata: {name: coding-agent, namespace: coding-agent}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: coding-agent, namespace: datalayer-runtimes}
rules:
  - {apiGroups: [extensions.agents.x-k8s.io], resources: [sandboxclaims], verbs: [create, get, list, watch, patch, delete]}
  - {apiGroups: [agents.x-k8s.io], resources: [sandboxes], verbs: [get]}
  # To find a warm Pod on the node that has a workspace's files.
  - {apiGroups: [agents.x-k8s.io], resources: [sandboxes], verbs: [list]}
  - {apiGroups: [extensions.agents.x-k8s.io], resources: [sandboxwarmpools, sandboxtemplates], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: coding-agent, namespace: datalayer-runtimes}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: coding-agent}
subjects: [{kind: ServiceAccount, name: coding-agent, namespace: coding-agent}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: coding-agent-mounts, namespace: datalayer-runtimes}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-mounts-service}
subjects: [{kind: ServiceAccount, name: coding-agent, namespace: coding-agent}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: delegate-coding-agent}
rules:
  - {apiGroups: [mounts.datalayer.io], resources: [mountpolicies], resourceNames: [coding-agent], verbs: [delegate]}
  - {apiGroups: [""], resources: [nodes], verbs: [get]}   # to avoid a node that is being drained
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: delegate-coding-agent}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: delegate-coding-agent}
subjects: [{kind: ServiceAccount, name: coding-agent, namespace: coding-agent}]
