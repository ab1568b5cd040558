---
# Source: node-mounts/templates/controller.yaml
# A role may specify any STS endpoint.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "datalayer-node-mounts-controller"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: controller
  policyTypes: [Egress]
  egress:
    - {}
---
# Source: node-mounts/templates/exports.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: datalayer-node-mounts-workspaces-exports
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: workspaces
  policyTypes: [Ingress]
  ingress:
    - ports:
        - protocol: TCP
          port: 10250
      from:
        # The API server connects through a tunnel's Pod, such as konnectivity's,
        - namespaceSelector:
            matchExpressions:
              - key: kubernetes.io/metadata.name
                operator: NotIn
                values: ["datalayer-runtimes","elsewhere"]
        # or from its own address or a node's, which the chart cannot know. Some network plugins also match Pods with these.
        - ipBlock:
            cidr: 0.0.0.0/0
        - ipBlock:
            cidr: "::/0"
--- # NetworkPolicy datalayer-node-mounts: as in least.yaml, except:
#              matchExpressions:
#                - key: kubernetes.io/metadata.name
#                  operator: NotIn
# -                values: ["datalayer-runtimes"]
# +                values: ["datalayer-runtimes","elsewhere"]
#        ports:
#          - protocol: TCP
#            port: 9808
# +        - protocol: TCP
# +          port: 9404
# +        - protocol: TCP
# +          port: 9405
#    egress:
#      - ports:
#        - port: 53
--- # NetworkPolicy datalayer-node-mounts-supervisor: as in buckets.yaml, except:
#      # address, so sensitive addresses are excluded.
#      - ports:
#          - protocol: TCP
# -          port: 3128
# -        - protocol: TCP
# -          port: 9000
# +          port: 443
#        to:
#          - ipBlock:
#              cidr: 0.0.0.0/0
# ...
#                - 100.100.100.200/32
#                - 168.63.129.16/32
#                - 192.0.0.192/32
# -              - 10.1.0.0/16
# -              - 10.0.0.1/32
#          - ipBlock:
#              cidr: ::/0
#              except:
# ...
#                - fec0::/10
#                - fd00:ec2::254/128
#                - fd20:ce::254/128
# -              - fd00::/64
--- # ResourceQuota datalayer-node-mounts-critical-pods: as in least.yaml, except:
#      matchExpressions:
#        - scopeName: PriorityClass
#          operator: In
# -        values: ["system-node-critical"]
# +        values: ["system-node-critical","system-cluster-critical"]
---
# Source: node-mounts/templates/controller.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: datalayer-node-mounts-controller
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: controller
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: datalayer-node-mounts-workspaces
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: workspaces
---
# Source: node-mounts/templates/controller.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "datalayer-node-mounts-controller"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/node-mounts-controller
automountServiceAccountToken: false
--- # ServiceAccount datalayer-node-mounts: as in least.yaml
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "datalayer-node-mounts-workspaces"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
automountServiceAccountToken: false
---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountbindings.mounts.datalayer.io
spec: {} # as in charts/node-mounts/files/mounts.datalayer.io_mountbindings.yaml
---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountsnapshots.mounts.datalayer.io
spec: {} # as in charts/node-mounts/files/mounts.datalayer.io_mountsnapshots.yaml
---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: workspaces.mounts.datalayer.io
spec: {} # as in charts/node-mounts/files/mounts.datalayer.io_workspaces.yaml
---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountexports.mounts.datalayer.io
spec: {} # as in charts/node-mounts/files/mounts.datalayer.io_mountexports.yaml
---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountpolicies.mounts.datalayer.io
spec: {} # as in charts/node-mounts/files/mounts.datalayer.io_mountpolicies.yaml
---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountrestrictions.mounts.datalayer.io
spec: {} # as in charts/node-mounts/files/mounts.datalayer.io_mountrestrictions.yaml
---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: retaineddata.mounts.datalayer.io
spec: {} # as in charts/node-mounts/files/mounts.datalayer.io_retaineddata.yaml
---
# Source: node-mounts/templates/node-protection.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-workspaces-nodes
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [patch]
---
# Source: node-mounts/templates/policy-roles.yaml
# For RoleBindings. An administrator also grants `use` or `delegate` on a MountPolicy, and a user's rights on their Pod.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: node-mounts-user
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings, mountsnapshots, workspaces, mountexports]
    verbs: [get, list, watch, create, update, patch, delete]
  # Admission allows only a patch that asks to purge one's own data.
  - apiGroups: [mounts.datalayer.io]
    resources: [retaineddata]
    verbs: [get, list, watch, patch]
  # A RoleBinding limits this to its own namespace, whose labels policies select.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get]
  # The second verb subjects the holder to the admission policy datalayer-node-mounts-bridge-secrets.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create, create-for-bridge]
---
# Source: node-mounts/templates/policy-roles.yaml
# For RoleBindings. An administrator also grants `use` or `delegate` on a MountPolicy, and a user's rights on their Pod.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: node-mounts-service
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings, mountsnapshots, workspaces, mountexports]
    verbs: [get, list, watch, create, update, patch, delete]
  # Admission allows only a patch that asks to purge one's own data.
  - apiGroups: [mounts.datalayer.io]
    resources: [retaineddata]
    verbs: [get, list, watch, patch]
  # Not for users: the spec of another user's Pod may have credentials.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
---
# Source: node-mounts/templates/policy-roles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-default-policy
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    resourceNames: [default]
    verbs: [use, delegate]
---
# Source: node-mounts/templates/policy-roles.yaml
# For `node-mounts can-i`.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: datalayer-node-mounts-policy-readers
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [get, list]
---
# Source: node-mounts/templates/policy-roles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: datalayer-node-mounts-controller-policies
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [get, list, watch, create]
  # Admission requires this to write a Workspace or a sandbox in the name of a MountBinding's author or service.
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [provision]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies/status]
    verbs: [update, patch]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountrestrictions]
    verbs: [list, watch, create, update, delete]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  # To start no sandbox on a node that is being drained.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # To recheck the rights of authors.
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
---
# Source: node-mounts/templates/workspaces.yaml
# Not a Role: the controller also retains the data of a deleted namespace, which has no Roles. It watches only the
# served namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: datalayer-node-mounts-workspaces-objects
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  # Admission requires manage to delete other authors' objects when they expire.
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots, mountexports]
    verbs: [get, list, watch, delete, manage]
  # For its annotation and its finalizer.
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots]
    verbs: [patch]
  - apiGroups: [mounts.datalayer.io]
    resources: [retaineddata]
    verbs: [get, list, watch, create, update, patch, delete]
  # For its finalizers.
  - apiGroups: [mounts.datalayer.io]
    resources: [workspaces]
    verbs: [get, list, watch, patch, manage]
  # The deletion of an object together with its CRD does not start the retention of its data.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [mountsnapshots.mounts.datalayer.io, workspaces.mounts.datalayer.io]
    verbs: [get]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots/status, workspaces/status, mountexports/status]
    verbs: [update]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [get]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  # A workspace may be taken over from a Node that is deleted or out of service.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
---
# Source: node-mounts/templates/node-protection.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-workspaces-nodes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: "datalayer-node-mounts-workspaces-nodes"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-workspaces"
    namespace: "datalayer-system"
---
# Source: node-mounts/templates/policy-roles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-default-policy
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: "datalayer-node-mounts-default-policy"
subjects:
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: system:masters
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: kubeadm:cluster-admins
---
# Source: node-mounts/templates/policy-roles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: datalayer-node-mounts-policy-readers
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: datalayer-node-mounts-policy-readers
subjects:
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: "system:serviceaccounts"
---
# Source: node-mounts/templates/policy-roles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: datalayer-node-mounts-controller-policies
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: datalayer-node-mounts-controller-policies
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: datalayer-node-mounts-workspaces-objects
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: datalayer-node-mounts-workspaces-objects
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-workspaces"
    namespace: "datalayer-system"
---
# Source: node-mounts/templates/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-controller
  namespace: datalayer-runtimes
rules:
  # update revokes the mounts of a Pod that its tenant has made impossible to patch. Admission confines both verbs alike.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, update]
  # Admission confines patch and delete to sandboxes.
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings/status]
    verbs: [update]
  # To resolve a SandboxClaim of kubernetes-sigs/agent-sandbox to its Pod.
  - apiGroups: [agents.x-k8s.io]
    resources: [sandboxes]
    verbs: [get, list, watch]
  - apiGroups: [extensions.agents.x-k8s.io]
    resources: [sandboxclaims]
    verbs: [get, list, watch, create, delete]
  # To find the warm Pods that are current.
  - apiGroups: [extensions.agents.x-k8s.io]
    resources: [sandboxwarmpools, sandboxtemplates]
    verbs: [list, watch]
--- # Role datalayer-node-mounts-controller: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-controller
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  rules:
#    # update revokes the mounts of a Pod that its tenant has made impossible to patch. Admission confines both verbs alike.
#    - apiGroups: [""]
---
# Source: node-mounts/templates/controller.yaml
# Leases are used for leader election and by the freeze policy below.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: datalayer-node-mounts-controller-leader
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update, delete, deletecollection]
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
---
# Source: node-mounts/templates/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-controller-events
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
--- # Role datalayer-node-mounts-controller-events: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-controller-events
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  rules:
#    - apiGroups: [""]
#      resources: [events]
---
# Source: node-mounts/templates/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-controller-secrets
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, list, watch, create, update, delete]
--- # Role datalayer-node-mounts-controller-secrets: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-controller-secrets
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  rules:
#    - apiGroups: [""]
#      resources: [secrets]
---
# Source: node-mounts/templates/exports.yaml
# Only this port, which serves nothing without the token of a MountExport.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: datalayer-node-mounts-workspaces-exports
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [""]
    resources: [services/proxy]
    resourceNames: ["https:datalayer-node-mounts-workspaces:exports"]
    verbs: [get]
---
# Source: node-mounts/templates/node-protection.yaml
# Kubernetes keeps the Events of Nodes in this namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "datalayer-node-mounts-workspaces-nodes"
  namespace: default
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
--- # Role datalayer-node-mounts: as in least.yaml
--- # Role datalayer-node-mounts: as in least.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  rules:
#    - apiGroups: [""]
#      resources: [pods]
--- # Role datalayer-node-mounts-events: as in least.yaml
--- # Role datalayer-node-mounts-events: as in least.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-events
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  rules:
#    - apiGroups: [""]
#      resources: [events]
--- # Role datalayer-node-mounts-credentials: as in buckets.yaml
--- # Role datalayer-node-mounts-credentials: as in buckets.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-credentials
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  rules:
#    - apiGroups: [""]
#      resources: [secrets]
--- # Role datalayer-node-mounts-supervisor: as in buckets.yaml
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-workspaces
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch]
  # Admission lets it delete only a workspace that has an idle TTL. It keeps those that a MountBinding names.
  - apiGroups: [mounts.datalayer.io]
    resources: [workspaces]
    verbs: [delete]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings]
    verbs: [list, watch]
--- # Role datalayer-node-mounts-workspaces: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-workspaces
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  rules:
#    - apiGroups: [""]
#      resources: [pods]
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-workspaces-events
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
--- # Role datalayer-node-mounts-workspaces-events: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-workspaces-events
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  rules:
#    - apiGroups: [""]
#      resources: [events]
---
# Source: node-mounts/templates/workspaces.yaml
# It cannot take the Lease of the other controller, which would stop revocations.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: datalayer-node-mounts-workspaces-leader
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: ["datalayer-node-mounts-workspaces"]
    verbs: [get, update]
  # RBAC cannot limit create by name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # A workspace is saved only while its node's agent is ready.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-controller-workspaces
  namespace: datalayer-runtimes
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots, workspaces, mountexports, retaineddata]
    verbs: [list, watch]
  # For the templates in MountBindings. Admission lets it delete only a workspace that no node has opened.
  - apiGroups: [mounts.datalayer.io]
    resources: [workspaces]
    verbs: [create, patch, delete]
--- # Role datalayer-node-mounts-controller-workspaces: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-controller-workspaces
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  rules:
#    - apiGroups: [mounts.datalayer.io]
#      resources: [mountsnapshots, workspaces, mountexports, retaineddata]
---
# Source: node-mounts/templates/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-controller
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"
--- # RoleBinding datalayer-node-mounts-controller: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-controller
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  roleRef:
#    apiGroup: rbac.authorization.k8s.io
#    kind: Role
---
# Source: node-mounts/templates/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: datalayer-node-mounts-controller-leader
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: datalayer-node-mounts-controller-leader
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"
---
# Source: node-mounts/templates/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-controller-events
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-events"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"
--- # RoleBinding datalayer-node-mounts-controller-events: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-controller-events
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  roleRef:
#    apiGroup: rbac.authorization.k8s.io
#    kind: Role
---
# Source: node-mounts/templates/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-controller-secrets
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-secrets"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"
--- # RoleBinding datalayer-node-mounts-controller-secrets: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-controller-secrets
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  roleRef:
#    apiGroup: rbac.authorization.k8s.io
#    kind: Role
---
# Source: node-mounts/templates/exports.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: datalayer-node-mounts-workspaces-exports
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: datalayer-node-mounts-workspaces-exports
subjects:
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: "system:serviceaccounts"
---
# Source: node-mounts/templates/node-protection.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "datalayer-node-mounts-workspaces-nodes"
  namespace: default
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-workspaces-nodes"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-workspaces"
    namespace: "datalayer-system"
--- # RoleBinding datalayer-node-mounts: as in least.yaml
--- # RoleBinding datalayer-node-mounts: as in least.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  roleRef:
#    apiGroup: rbac.authorization.k8s.io
#    kind: Role
--- # RoleBinding datalayer-node-mounts-events: as in least.yaml
--- # RoleBinding datalayer-node-mounts-events: as in least.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-events
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  roleRef:
#    apiGroup: rbac.authorization.k8s.io
#    kind: Role
--- # RoleBinding datalayer-node-mounts-credentials: as in buckets.yaml
--- # RoleBinding datalayer-node-mounts-credentials: as in buckets.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-credentials
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  roleRef:
#    apiGroup: rbac.authorization.k8s.io
#    kind: Role
--- # RoleBinding datalayer-node-mounts-supervisor: as in buckets.yaml
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-workspaces
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-workspaces"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-workspaces"
    namespace: "datalayer-system"
--- # RoleBinding datalayer-node-mounts-workspaces: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-workspaces
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  roleRef:
#    apiGroup: rbac.authorization.k8s.io
#    kind: Role
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-workspaces-events
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-workspaces-events"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-workspaces"
    namespace: "datalayer-system"
--- # RoleBinding datalayer-node-mounts-workspaces-events: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-workspaces-events
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  roleRef:
#    apiGroup: rbac.authorization.k8s.io
#    kind: Role
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: datalayer-node-mounts-workspaces-leader
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: datalayer-node-mounts-workspaces-leader
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-workspaces"
    namespace: "datalayer-system"
---
# Source: node-mounts/templates/workspaces.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-controller-workspaces
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-workspaces"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"
--- # RoleBinding datalayer-node-mounts-controller-workspaces: as in controller.yaml, except:
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: datalayer-system
#    name: datalayer-node-mounts-controller-workspaces
# -  namespace: datalayer-runtimes
# +  namespace: elsewhere
#  roleRef:
#    apiGroup: rbac.authorization.k8s.io
#    kind: Role
---
# Source: node-mounts/templates/exports.yaml
# Clients reach it through the API server's proxy, for diffs and exports.
apiVersion: v1
kind: Service
metadata:
  name: "datalayer-node-mounts-workspaces"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  selector:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/component: workspaces
  ports:
    - name: exports
      port: 443
      targetPort: exports
--- # DaemonSet datalayer-node-mounts: as in least.yaml, except:
#              maxMountsPerPod: 32
#              root: /var/lib/datalayer/node-mount-gateway
#            copyOnWrite:
# -            enabled: false
# +            enabled: true
#              maxPause: 10s
# -          credentials: false
# +          credentials: true
#            driver:
#              gatewayOnly: true
#            events: true
# ...
#                allow: []
#                cacheSize: 1Gi
#                deny: null
# -              enabled: false
# +              enabled: true
#                endpointURL: ""
#                insecure: false
#                memory: 512Mi
# ...
#              persistentVolumeClaim:
#                enabled: false
#              secret:
# -              enabled: false
# +              enabled: true
#            namespaces:
#            - datalayer-runtimes
# +          - elsewhere
#            nodeMountGateway:
#              enabled: true
#            pods:
# ...
#              sameAs: ""
#              secret: ""
#              url: ""
# -          supervisor: ""
# +          supervisor: datalayer-system/app.kubernetes.io/component=supervisor,app.kubernetes.io/instance=nm,app.kubernetes.io/name=node-mounts
#      spec:
#        priorityClassName: "system-node-critical"
#        nodeSelector:
# ...
#              failureThreshold: 2
#            resources:
#              limits:
# -              memory: 512Mi
# +              memory: 640Mi
#              requests:
# -              cpu: 20m
# +              cpu: 250m
#                memory: 64Mi
#            volumeMounts:
#              # Trees must outlive this Pod and propagate to the node.
--- # DaemonSet datalayer-node-mounts-supervisor: as in buckets.yaml, except:
#        automountServiceAccountToken: false
#        enableServiceLinks: false
#        # The shutdown delay and the children's grace period, plus time to kill them and log the result.
# -      terminationGracePeriodSeconds: 100
# +      terminationGracePeriodSeconds: 65
#        securityContext:
#          seccompProfile:
#            type: RuntimeDefault
# ...
#              - --socket=/run/node-mounts-supervisor/supervisor.sock
#              - --cache-root=/var/cache/node-mounts-supervisor
#              - --shutdown-delay=30s
# -            - --grace=60s
# -            - --log-level=debug
# +            - --grace=25s
# +            - --log-level=info
#            securityContext:
#              # Starting each child as a separate user requires root and these capabilities, but no
#              # setuid binary.
# ...
#              failureThreshold: 2
#            resources:
#              requests:
# -              cpu: 1
# -              memory: 4Gi
# +              cpu: 20m
# +              memory: 64Mi
#            volumeMounts:
#              - name: socket
#                mountPath: /run/node-mounts-supervisor
---
# Source: node-mounts/templates/controller.yaml
# Writes the grants that MountBindings specify, and manages holders. Replicas elect a leader.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "datalayer-node-mounts-controller"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: controller
spec:
  minReadySeconds: 2
  replicas: 2
  # Without a surge, an upgrade needs no room, for which it might preempt a tenant.
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
        app.kubernetes.io/component: controller
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9404"
        prometheus.io/path: /metrics
    spec:
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-cluster-critical
      tolerations:
      - key: CriticalAddonsOnly
        operator: Exists
      - effect: NoExecute
        key: node.kubernetes.io/not-ready
        operator: Exists
        tolerationSeconds: 30
      - effect: NoExecute
        key: node.kubernetes.io/unreachable
        operator: Exists
        tolerationSeconds: 30
      # Replicas share a node only if no other can run them.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          maxSkew: 1
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: node-mounts
              app.kubernetes.io/instance: "nm"
              app.kubernetes.io/component: controller
        - topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: node-mounts
              app.kubernetes.io/instance: "nm"
              app.kubernetes.io/component: controller
      serviceAccountName: "datalayer-node-mounts-controller"
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: "ghcr.io/datalayer/node-mounts:0.1.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-controller]
          args:
            - --namespace=datalayer-runtimes,elsewhere
            - --annotation-prefix=runtime-pools.datalayer.io
            - --labels=hub.jupyter.org/username
            - --kinds=bucket,empty,home,secret,sharedFolder
            - --copy-secrets=true
            - --workspaces
            - --default-policy=true
            - --recheck-interval=2m
            - --namespace-objects=1000
            - --events=true
            - "--roles={\"taxi-reader\":{\"arn\":\"arn:aws:iam::111122223333:role/taxi-reader\",\"region\":\"eu-west-1\"}}"
            - --release-namespace=datalayer-system
            - --leader-elect
          env:
            - name: GOMEMLIMIT
              value: "805306368"
          ports:
            - name: metrics
              containerPort: 9404
            - name: health
              containerPort: 9405
          startupProbe: {httpGet: {path: /healthz, port: health}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 600}
          livenessProbe: {httpGet: {path: /healthz, port: health}, timeoutSeconds: 10, failureThreshold: 12}
          readinessProbe: {httpGet: {path: /readyz, port: health}, timeoutSeconds: 10}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 64Mi
---
# Source: node-mounts/templates/workspaces.yaml
# Keeps Workspaces and MountSnapshots. It is separate from the controller of MountBindings, so that a hung store never
# delays a revocation. Replicas elect a leader.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "datalayer-node-mounts-workspaces"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: workspaces
spec:
  minReadySeconds: 2
  replicas: 2
  # Without a surge, an upgrade needs no room, for which it might preempt a tenant.
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: workspaces
  template:
    metadata:
      labels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
        app.kubernetes.io/component: workspaces
      annotations:
        kubectl.kubernetes.io/default-container: controller
        # Its emptyDirs hold only temporary files, but would keep cluster-autoscaler from removing the node.
        cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
        prometheus.io/scrape: "true"
        prometheus.io/port: "9404"
        prometheus.io/path: /metrics
    spec:
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-cluster-critical
      tolerations:
      - key: CriticalAddonsOnly
        operator: Exists
      - effect: NoExecute
        key: node.kubernetes.io/not-ready
        operator: Exists
        tolerationSeconds: 30
      - effect: NoExecute
        key: node.kubernetes.io/unreachable
        operator: Exists
        tolerationSeconds: 30
      # Replicas share a node only if no other can run them.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          maxSkew: 1
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: node-mounts
              app.kubernetes.io/instance: "nm"
              app.kubernetes.io/component: workspaces
        - topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: node-mounts
              app.kubernetes.io/instance: "nm"
              app.kubernetes.io/component: workspaces
      serviceAccountName: "datalayer-node-mounts-workspaces"
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        # The agents write into its directories, which have the mode 0700. An NFS server must see both as the same
        # user, whether or not it squashes root.
        runAsUser: 0
        runAsGroup: 0
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: "ghcr.io/datalayer/node-mounts:0.1.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-controller]
          args:
            - workspaces
            - --namespace=datalayer-runtimes,elsewhere
            - --annotation-prefix=runtime-pools.datalayer.io
            - --root=/store
            - --store-generation=0
            - "--store-name=shared-fs"
            - --namespace-stored=16Ti
            - --git-checkout-size=2Gi
            - --retention=168h
            - --check-interval=168h
            - --max-node-protection=24h
            - --events=true
            - --exports-service=datalayer-system/datalayer-node-mounts-workspaces
            - --release-namespace=datalayer-system
            - --agent-selector=app.kubernetes.io/name=node-mounts,app.kubernetes.io/instance=nm,app.kubernetes.io/component=agent
            - --leader-elect
            - --lease=datalayer-node-mounts-workspaces
          env:
            - name: GOMEMLIMIT
              value: "805306368"
          ports:
            - name: metrics
              containerPort: 9404
            - name: health
              containerPort: 9405
            # Managed control planes often reach only this port and 443.
            - name: exports
              containerPort: 10250
          startupProbe: {httpGet: {path: /healthz, port: health}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 600}
          livenessProbe: {httpGet: {path: /healthz, port: health}, timeoutSeconds: 10, failureThreshold: 12}
          readinessProbe: {httpGet: {path: /readyz, port: health}, timeoutSeconds: 10}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 64Mi
          volumeMounts:
            - name: shared
              mountPath: /store
              subPath: .node-mounts/store
      volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: "shared-fs"
--- # ValidatingAdmissionPolicy datalayer-node-mounts-agents: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-roles: as in least.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes"]
# +          values: ["datalayer-runtimes","elsewhere"]
#      objectSelector:
#        matchLabels:
#          app.kubernetes.io/name: node-mounts
--- # ValidatingAdmissionPolicy datalayer-node-mounts-one-release: as in least.yaml
---
# Source: node-mounts/templates/admission-authors.yaml
# Decides who may use a MountPolicy, and in whose name. The controller decides what the policy allows.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-authors
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: authors-policy
  # For `node-mounts verify`: the accounts that may use the default MountPolicy.
  annotations:
    mounts.datalayer.io/trusted-users: "[\"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\"]"
    mounts.datalayer.io/trusted-groups: "[\"system:masters\",\"kubeadm:cluster-admins\"]"
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports]
  matchConditions:
    # The controller writes Workspaces for the templates in MountBindings, and labels and deletes sandboxes. This policy has
    # checked those MountBindings. Like delegate, its verb counts only from a ClusterRoleBinding.
    - name: is-not-from-the-controller
      expression: >-
        (request.resource.resource != "workspaces" && !(oldObject != null && has(dyn(oldObject).spec.sandbox) &&
        (object == null || dyn(object).spec == dyn(oldObject).spec))) ||
        !request.userInfo.username.startsWith("system:serviceaccount:") ||
        !authorizer.group("mounts.datalayer.io").resource("mountpolicies").check("provision").allowed()
    # With this dry run, which stores nothing, a client asks whether the policy "no-store" applies. The API server reports
    # only one policy's refusal.
    - name: is-not-the-check-for-a-store
      expression: '!(request.dryRun && request.operation == "CREATE" && request.resource.resource == "workspaces" && object.metadata.name == "store-check")'
  variables:
    - name: requester
      expression: request.userInfo.username
    - name: creates
      expression: request.operation == "CREATE"
    - name: spec
      expression: dyn(object).spec
    - name: oldSpec
      expression: dyn(oldObject).spec
    # The workspace controller does that after a save. It needs the right to change the object, but none on its policy.
    - name: onlyRemovesNote
      expression: >-
        has(variables.oldSpec.saveNote) && !has(variables.spec.saveNote) && size(variables.spec) == size(variables.oldSpec) - 1 &&
        variables.spec.all(field, variables.spec[?field] == variables.oldSpec[?field])
    - name: writesSpec
      expression: variables.creates || (request.operation == "UPDATE" && variables.spec != variables.oldSpec && !variables.onlyRemovesNote)
    - name: policy
      expression: variables.spec.?policy.orValue("default")
    - name: oldPolicy
      expression: variables.oldSpec.?policy.orValue("default")
    # Only a MountBinding names Pods. The controller checks whose a Workspace is.
    - name: namesPods
      expression: has(variables.spec.pods)
    # Empty unless the object is pinned to one Pod.
    - name: pod
      expression: >-
        has(variables.spec.pods.uid) ? variables.spec.pods.?name.orValue("") : ""
    # Without a namespace, so that only a ClusterRoleBinding counts: all verbs in one namespace would otherwise give
    # every user's home folder. It must match policy.Right.
    - name: mayDelegate
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").name(variables.policy).check("delegate").allowed()
    - name: mayDelegateOld
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").name(variables.oldPolicy).check("delegate").allowed()
    - name: mayUse
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").namespace(variables.policy == "default" ? "" : request.namespace).name(variables.policy).check("use").allowed()
    - name: mayExec
      expression: >-
        authorizer.group("").resource("pods").subresource("exec").namespace(request.namespace).name(variables.pod).check("create").allowed()
    # A deletecollection request is evaluated for each object, and has no name.
    - name: mayManage
      expression: >-
        authorizer.group("mounts.datalayer.io").resource(request.resource.resource).namespace(request.namespace).name(oldObject.metadata.name).check("manage").allowed()
    - name: mayDelete
      expression: >-
        authorizer.group("mounts.datalayer.io").resource(request.resource.resource).namespace(request.namespace).name(object.metadata.name).check("delete").allowed()
    # A backup tool restores objects in the names of their authors. With this right it could also act as them.
    - name: mayImpersonate
      expression: authorizer.group("").resource("users").check("impersonate").allowed()
    - name: hasData
      expression: request.resource.resource in ["workspaces", "mountsnapshots"]
    - name: mayBeRestored
      expression: >-
        variables.creates && variables.hasData &&
        (request.resource.resource == "workspaces" || object.metadata.?annotations[?"mounts.datalayer.io/store-id"].hasValue())
    - name: finalizers
      expression: object.metadata.?finalizers.orValue([])
    - name: oldFinalizers
      expression: "variables.creates ? [] : oldObject.metadata.?finalizers.orValue([])"
    # The workspace controller removes these. A manifest from `kubectl get` has them, and a purge adds its own.
    - name: addsOnlyOurFinalizers
      expression: >-
        variables.hasData && variables.oldFinalizers.all(f, f in variables.finalizers) &&
        variables.finalizers.all(f, f in variables.oldFinalizers || f == "mounts.datalayer.io/purge" ||
        (f == "mounts.datalayer.io/in-use" && variables.creates && request.resource.resource == "workspaces"))
    - name: requestsPurge
      expression: >-
        variables.hasData && request.operation == "UPDATE" && object.metadata.?annotations[?"mounts.datalayer.io/purge"].hasValue() &&
        object.metadata.?annotations[?"mounts.datalayer.io/purge"] != oldObject.metadata.?annotations[?"mounts.datalayer.io/purge"]
    - name: setsIdleTTL
      expression: >-
        variables.writesSpec && has(variables.spec.idleTTLSeconds) &&
        (variables.creates || variables.spec.?idleTTLSeconds != variables.oldSpec.?idleTTLSeconds)
    - name: templatedMounts
      expression: variables.spec.?mounts.orValue([]).filter(m, m.?workspace.?template.hasValue())
    # The Workspaces and MountSnapshots that the request can create or change. generateName has been applied by now.
    - name: writtenNames
      expression: "variables.hasData ? [object.metadata.name] : variables.templatedMounts.map(m, m.workspace.name)"
    # The names of a service's users start with this and a hash of the user (docs/reference/workspaces.md).
    - name: policyPrefix
      expression: '"u--" + string(variables.policy) + "."'
    - name: mayCreateWorkspaces
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("workspaces").namespace(request.namespace).check("create").allowed()
    - name: mayPatchWorkspaces
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("workspaces").namespace(request.namespace).check("patch").allowed()
    - name: mayDeleteWorkspaces
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("workspaces").namespace(request.namespace).check("delete").allowed()
    - name: isSandbox
      expression: has(variables.spec.sandbox)
    - name: writesSandbox
      expression: variables.writesSpec && variables.isSandbox && (variables.creates || variables.spec.sandbox != variables.oldSpec.sandbox)
    - name: mayClaim
      expression: >-
        authorizer.group("extensions.agents.x-k8s.io").resource("sandboxclaims").namespace(request.namespace).check("create").allowed()
    - name: isAsleep
      expression: request.resource.resource == "mountbindings" && object.metadata.?labels[?"mounts.datalayer.io/asleep"].hasValue()
    - name: wasAsleep
      expression: oldObject.metadata.?labels[?"mounts.datalayer.io/asleep"].hasValue()
    # The garbage collector and the namespace controller, with or without --use-service-account-credentials.
    - name: isKubernetes
      expression: >-
        variables.requester in ["system:serviceaccount:kube-system:generic-garbage-collector",
        "system:serviceaccount:kube-system:namespace-controller", "system:kube-controller-manager"]
  validations:
    - expression: >-
        variables.creates || variables.isKubernetes || !has(variables.oldSpec.author) ||
        variables.oldSpec.author.name == variables.requester || variables.mayManage
      reason: Forbidden
      messageExpression: >-
        oldObject.metadata.name + " belongs to another user: only its author, or an administrator with the verb manage on " + request.resource.resource + ", may change or delete it"
    - expression: >-
        variables.creates || variables.isKubernetes || has(variables.oldSpec.author) || variables.mayDelegateOld || variables.mayManage
      reason: Forbidden
      messageExpression: >-
        oldObject.metadata.name + " belongs to a service: to change or delete it, you need the verb delegate on the MountPolicy " + variables.oldPolicy + " from a ClusterRoleBinding, or manage on " + request.resource.resource
    # A finalizer would block a deletion.
    - expression: >-
        request.operation == "DELETE" || variables.isKubernetes ||
        variables.finalizers == variables.oldFinalizers || variables.addsOnlyOurFinalizers ||
        (variables.creates ? variables.mayDelegate : variables.mayManage || variables.mayDelegateOld)
      reason: Forbidden
      message: "only a service or an administrator may change the finalizers of this object: leave them as they are"
    - expression: "!variables.requestsPurge || variables.mayDelete"
      reason: Forbidden
      messageExpression: >-
        "the annotation mounts.datalayer.io/purge needs the verb delete on " + request.resource.resource + ": ask an administrator for it"
    - expression: "!variables.setsIdleTTL || variables.mayDelete"
      reason: Forbidden
      message: "spec.idleTTLSeconds deletes the Workspace, and so needs the verb delete on workspaces: ask an administrator for it"
    - expression: "!variables.writesSpec || variables.mayDelegate || variables.mayUse"
      reason: Forbidden
      messageExpression: >-
        variables.requester + " may not use the MountPolicy " + variables.policy + " in the namespace " + request.namespace + ": name one that `node-mounts can-i` lists, or ask an administrator for the verb use or delegate on it. A RoleBinding gives neither delegate nor the policy default: those need a ClusterRoleBinding"
    - expression: "!variables.writesSpec || variables.mayDelegate || has(variables.spec.author)"
      reason: Forbidden
      messageExpression: >-
        "spec.author is required without the verb delegate on the MountPolicy " + variables.policy + " from a ClusterRoleBinding: set spec.author.name to " + variables.requester + " and spec.author.groups to your groups, or use `node-mounts grant`"
    # An administrator's change keeps the author, whose rights the controller still rechecks.
    - expression: >-
        !variables.writesSpec || !has(variables.spec.author) ||
        (variables.spec.author.name == variables.requester &&
        variables.spec.author.?groups.orValue([]).all(g, g in request.userInfo.?groups.orValue([]))) ||
        (!variables.creates && variables.spec.?author == variables.oldSpec.?author && variables.mayManage && variables.mayDelegate) ||
        (variables.mayBeRestored && variables.mayDelegate && variables.mayImpersonate)
      reason: Forbidden
      messageExpression: >-
        "spec.author must have the name " + variables.requester + " and only groups that `kubectl auth whoami` shows"
    - expression: "!variables.writesSpec || !variables.namesPods || variables.mayDelegate || ((variables.pod != '' || variables.isSandbox) && variables.mayExec)"
      reason: Forbidden
      messageExpression: >-
        variables.requester + " may only name one Pod, with its UID, that they may exec into: name your own Pod, or ask an administrator for create on its pods/exec"
    # A sandbox must allow nothing that the requester could not do with a claim and a Workspace.
    - expression: "!variables.writesSandbox || variables.mayClaim"
      reason: Forbidden
      message: "a sandbox needs the verb create on sandboxclaims in this namespace: ask an administrator for it"
    - expression: >-
        !variables.writesSandbox || !has(variables.spec.sandbox.end) ||
        !variables.spec.?mounts.orValue([]).exists(m, has(m.workspace)) || variables.mayDeleteWorkspaces
      reason: Forbidden
      message: "spec.sandbox.end purges temporary workspaces, and so needs the verb delete on workspaces: ask an administrator for it"
    - expression: >-
        !variables.creates || request.resource.resource != "mountbindings" || variables.isSandbox ||
        !object.metadata.name.matches("^workspace-[0-9a-f]{32}$")
      reason: Forbidden
      message: "this name is reserved for the sandbox of a workspace: choose another name"
    # No controller watches an object with this label, so it would escape all limits. A backup tool restores it.
    - expression: >-
        request.operation == "DELETE" || !variables.isAsleep ||
        (variables.isSandbox && (variables.creates ? variables.mayDelegate : variables.wasAsleep))
      reason: Forbidden
      message: "only the controller sets the label mounts.datalayer.io/asleep: to suspend a sandbox, remove spec.sandbox.awakeUntil"
    - expression: >-
        request.operation != "UPDATE" || !variables.isAsleep ||
        ["wakeRequest", "end"].all(f, variables.spec.sandbox[?f] == variables.oldSpec.sandbox[?f])
      reason: Forbidden
      message: "the controller does not see a sleeping sandbox: remove the label mounts.datalayer.io/asleep in the same write, or use `node-mounts sandbox`"
    - expression: >-
        !variables.writesSpec || variables.writtenNames.all(name, !name.startsWith("u--") ||
        (has(variables.spec.user) && !has(variables.spec.author) && name.startsWith(variables.policyPrefix) &&
        name.substring(size(variables.policyPrefix)).matches("^[0-9a-f]{24}[.]")))
      reason: Forbidden
      message: "a name that starts with u-- is reserved for the users of a service under the MountPolicy in that name: choose another name"
    # A template must allow nothing that the requester could not do to the Workspace itself.
    - expression: >-
        !variables.writesSpec || size(variables.templatedMounts) == 0 ||
        (variables.mayCreateWorkspaces && variables.mayPatchWorkspaces && variables.mayDeleteWorkspaces)
      reason: Forbidden
      message: "a workspace's template needs the verbs create, patch and delete on workspaces in this namespace: ask an administrator for them, or name an existing workspace without a base or size"
    - expression: >-
        !variables.writesSpec || variables.creates || !has(variables.spec.author) || variables.spec.author.name == variables.requester ||
        variables.templatedMounts.all(m, variables.policy == variables.oldPolicy && m in variables.oldSpec.?mounts.orValue([]))
      reason: Forbidden
      message: "a workspace's template creates a Workspace in the author's name, so only the author may add it, or change its mount or the policy: remove the template"
---
# Source: node-mounts/templates/admission-authors.yaml
# RBAC cannot limit which Secrets the ClusterRole node-mounts-user creates, wherever it is bound.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-bridge-secrets
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: bridge-secrets-policy
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [secrets]
  matchConditions:
    # Only that role has the verb create-for-bridge. An account that may update every Secret has its rights
    # from another role.
    - name: has-only-the-rights-of-node-mounts-user
      expression: >-
        authorizer.group("").resource("secrets").namespace(request.namespace).check("create-for-bridge").allowed() &&
        !authorizer.group("").resource("secrets").namespace(request.namespace).check("update").allowed()
  variables:
    - name: owners
      expression: object.metadata.?ownerReferences.orValue([])
  validations:
    # Labels and annotations instruct controllers, ours and others, to copy or fill a Secret.
    - expression: >-
        object.metadata.name.startsWith("bridge-") && object.type == "Opaque" &&
        object.?data.orValue({}).all(key, key in ["mount-token", "relay-url"]) &&
        object.metadata.?labels.orValue({}) == {"mounts.datalayer.io/bridge": "true"} && !has(object.metadata.finalizers) &&
        object.metadata.?annotations.orValue({}) == {"mounts.datalayer.io/author": request.userInfo.username}
      reason: Forbidden
      message: "the role node-mounts-user may only create the Secret of a bridge (named bridge-*, Opaque, with the keys mount-token and relay-url, only the label mounts.datalayer.io/bridge=true, only the annotation mounts.datalayer.io/author with your name, and no finalizers): for other Secrets, you also need the verb update on secrets"
    - expression: size(bytes("%s".format([dyn(object)]))) <= 16384
      reason: Forbidden
      message: "the Secret of a bridge is too large: it may have about 16 KiB"
    # The controller copies only those bridge Secrets that have no owner.
    - expression: >-
        variables.owners.size() == 1 && variables.owners[0].apiVersion == "v1" && variables.owners[0].kind == "Pod" &&
        authorizer.group("").resource("pods").subresource("exec").namespace(request.namespace).name(variables.owners[0].name).check("create").allowed()
      reason: Forbidden
      message: "the Secret of a bridge must be owned by one Pod that you may exec into: use `node-mounts share --pod` with your own Pod"
---
# Source: node-mounts/templates/admission-controllers.yaml
# Confines the controller's rights to write Secrets, Workspaces, sandboxes and claims, and to create MountPolicies.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-controller
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE]
        resources: [mountpolicies]
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [UPDATE, DELETE]
        resources: [mountbindings]
      - apiGroups: [extensions.agents.x-k8s.io]
        apiVersions: ["*"]
        operations: [CREATE, DELETE]
        resources: [sandboxclaims]
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [workspaces]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [secrets]
  matchConditions:
    - name: comes-from-the-controller
      expression: "request.userInfo.username == \"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\""
  variables:
    - name: new
      expression: dyn(object).metadata
    - name: old
      expression: 'request.operation == "CREATE" ? dyn({}) : dyn(oldObject).metadata'
  validations:
    # No content allows more than the built-in one.
    - expression: request.kind.kind != "MountPolicy" || request.name == "default"
      reason: Forbidden
      message: "the controller of node-mounts may create only the MountPolicy default: this request needs another account"
    - expression: >-
        request.kind.kind != "MountBinding" || (has(dyn(oldObject).spec.sandbox) &&
        (request.operation == "DELETE" || (dyn(object).spec == dyn(oldObject).spec && variables.new.?finalizers == variables.old.?finalizers)))
      reason: Forbidden
      message: "the controller of node-mounts may only label or delete a MountBinding that is a sandbox: this request needs another account"
    - expression: >-
        request.kind.kind != "SandboxClaim" ||
        (request.operation == "CREATE" ? variables.new : variables.old).?ownerReferences.orValue([]).exists(o, o.kind == "MountBinding")
      reason: Forbidden
      message: "the controller of node-mounts may create and delete only the SandboxClaims that a MountBinding owns: this request needs another account"
    # Its writes can lose only the files of a temporary workspace. A takeover keeps the changes of a node that returns.
    # With an owner reference, the garbage collector would delete the Workspace.
    - expression: >-
        request.kind.kind != "Workspace" || (request.operation == "DELETE" ?
        dyn(oldObject).?status.?abandoned.orValue(false) || dyn(oldObject).spec.?temporary.orValue(false) ||
        (has(dyn(oldObject).spec.fork) && !dyn(oldObject).spec.fork.?persistent.orValue(false)) :
        ["ownerReferences", "finalizers"].all(f, variables.new[?f] == variables.old[?f]) &&
        variables.new.?annotations[?"mounts.datalayer.io/purge"] == variables.old.?annotations[?"mounts.datalayer.io/purge"] &&
        ["acceptDamage", "acceptLoss", "discard", "saveRequest", "saveNote", "pins", "rewind", "dropHistory"].all(f, dyn(object).spec[?f] == (request.operation == "CREATE" ? dyn({}) : dyn(oldObject).spec)[?f]))
      reason: Forbidden
      message: "the controller of node-mounts may delete only an abandoned or a temporary Workspace, and may change neither the owners, finalizers, purge annotation, discard, saveRequest, saveNote, pins, rewind nor dropHistory of one: this request needs another account"
    # A type, a label or an annotation instructs other controllers to fill or copy a Secret. Those that a tenant has
    # added must block neither a refresh nor a deletion. It also deletes the unused Secrets of authors' bridges.
    - expression: >-
        request.kind.kind != "Secret" ||
        (request.operation == "DELETE" && variables.old.?labels[?"mounts.datalayer.io/bridge"].hasValue()) ||
        (request.name.matches("^(copy|session)-[0-9a-f-]{36}-") &&
        (request.operation == "DELETE" || (dyn(object).type == "Opaque" &&
        has(variables.new.ownerReferences) && variables.new.ownerReferences.all(o, o.kind == "Pod") &&
        ["labels", "annotations", "finalizers"].all(f, !(f in variables.new) || (f in variables.old && variables.new[f] == variables.old[f])))))
      reason: Forbidden
      message: "the controller of node-mounts may write only its own Secrets (copy-UID-* and session-UID-*, Opaque, owned by a Pod, and without labels, annotations and finalizers): if a webhook adds to them, exempt the controller"
---
# Source: node-mounts/templates/admission-controllers.yaml
# With other Leases, the workspace controller could freeze Pods, or keep the controller from being elected.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-workspaces-lease
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: "datalayer-system"
    resourceRules:
      - apiGroups: [coordination.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [leases]
  matchConditions:
    - name: comes-from-the-workspace-controller
      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"
  validations:
    - expression: object.metadata.name == "datalayer-node-mounts-workspaces" && !object.metadata.?labels[?"mounts.datalayer.io/frozen-pod"].hasValue()
      reason: Forbidden
      message: "the workspace controller of node-mounts may write only the Lease of its own election: this request needs another account"
---
# Source: node-mounts/templates/admission-controllers.yaml
# With an owner reference, the workspace controller could have the garbage collector delete any Workspace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-workspaces
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [UPDATE, DELETE]
        resources: [workspaces, mountsnapshots, mountexports/status]
  matchConditions:
    - name: comes-from-the-workspace-controller
      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"
  variables:
    - name: new
      expression: object.metadata.?annotations.orValue({})
    - name: old
      expression: oldObject.metadata.?annotations.orValue({})
    - name: keepsSpec
      expression: >-
        dyn(oldObject).spec.all(field, field == "saveNote" || field in dyn(object).spec) &&
        dyn(object).spec.all(field, dyn(object).spec[?field] == dyn(oldObject).spec[?field])
    - name: ownFinalizers
      expression: '["mounts.datalayer.io/in-use", "mounts.datalayer.io/purge"]'
  validations:
    - expression: >-
        request.operation != "DELETE" || has(dyn(oldObject).spec.idleTTLSeconds) || has(dyn(oldObject).spec.ttlSeconds) ||
        dyn(oldObject).spec.?temporary.orValue(false) || has(dyn(oldObject).spec.homeOf) ||
        has(dyn(oldObject).spec.fork) && !dyn(oldObject).spec.fork.?persistent.orValue(false)
      reason: Forbidden
      message: "the workspace controller of node-mounts may delete only a Workspace that has spec.idleTTLSeconds or spec.homeOf or is temporary, and a MountSnapshot that has spec.ttlSeconds: this request needs another account"
    - expression: >-
        request.operation == "DELETE" ||
        variables.keepsSpec && object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?labels == oldObject.metadata.?labels && variables.old.all(key, key in variables.new) &&
        variables.new.all(key, key == "mounts.datalayer.io/store-id" || variables.old[?key] == variables.new[?key] ||
        (key == "mounts.datalayer.io/purge" && has(dyn(oldObject).spec.homeOf))) &&
        object.metadata.?finalizers.orValue([]).filter(f, !(f in variables.ownFinalizers)) ==
        oldObject.metadata.?finalizers.orValue([]).filter(f, !(f in variables.ownFinalizers))
      reason: Forbidden
      message: "the workspace controller of node-mounts may change only its own finalizers of this object and the annotation mounts.datalayer.io/store-id, remove spec.saveNote, and request the purge of a sandbox's $HOME: this request needs another account"
    # A reader sends the token of its export to the Service in the status, which could then fetch the files itself.
    - expression: >-
        request.resource.resource != "mountexports" ||
        dyn(object).?status.?service.orValue("") == "datalayer-system/datalayer-node-mounts-workspaces"
      reason: Forbidden
      message: "the workspace controller of node-mounts may name only its own Service in a MountExport: this request needs another account"
--- # ValidatingAdmissionPolicy datalayer-node-mounts-grants: as in least.yaml, except:
#      app.kubernetes.io/component: grants-policy
#    # For `node-mounts verify`.
#    annotations:
# -    mounts.datalayer.io/trusted-users: "[]"
# +    mounts.datalayer.io/trusted-users: "[\"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\"]"
#      mounts.datalayer.io/trusted-groups: "[\"system:masters\",\"kubeadm:cluster-admins\"]"
#  spec:
#    failurePolicy: Fail
# ...
#      - name: touches-a-grant-is-oversized-or-comes-from-an-agent
#        expression: >-
#          request.userInfo.username in ["system:serviceaccount:datalayer-system:datalayer-node-mounts", "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"] ||
# -        false ||
# +        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
#          ((object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue()) &&
#          object.metadata.?labels.orValue({}).size() + object.metadata.?annotations.orValue({}).size() > 256) ||
#          (request.operation == "CREATE"
# ...
#          authorizer.group("*").resource("*").check("*").allowed()
#      - name: isWriter
#        expression: >-
# -        !variables.isAgent && !variables.isRuntime && (request.userInfo.username in [] ||
# +        !variables.isAgent && !variables.isRuntime && (request.userInfo.username in ["system:serviceaccount:datalayer-system:datalayer-node-mounts-controller"] ||
#          variables.groups.exists(g, g in ["system:masters","kubeadm:cluster-admins"]) || variables.isAdmin)
#      - name: creates
#        expression: request.operation == "CREATE"
# ...
#      # Admission cannot tell what a mutating webhook has added to a request, and no webhook may block a revocation.
#      - name: revokes
#        expression: >-
# -        (false) &&
# +        (request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller") &&
#          variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].orValue("").size() < variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].orValue("").size()
#      - name: changesOnlyOwnKeys
#        expression: >-
# ...
#        messageExpression: >-
#          request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-workspace-reports: only the agent of the Pod's node reports on workspaces. Omit the annotation, or leave it unchanged."
#      - expression: >-
# -        false ||
# +        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
#          variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] ||
#          (variables.isWriter && !variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue())
#        reason: Forbidden
# ...
#        message: "the workspace controller of node-mounts may change runtime-pools.datalayer.io/node-mount-gateway-save-requests of an existing Pod and nothing else: this request needs another account"
#      # The policy holder-spec confines the Pods that it creates.
#      - expression: >-
# -        !(false) || (variables.creates ? request.kind.kind == "Pod" : variables.patchesPod && variables.changesOnlyOwnKeys)
# +        !(request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller") || (variables.creates ? request.kind.kind == "Pod" : variables.patchesPod && variables.changesOnlyOwnKeys)
#        reason: Forbidden
#        message: "the controller of node-mounts may change only its own annotations of a Pod: this request needs another account, and a webhook must not add to the controller's"
#      - expression: >-
--- # ValidatingAdmissionPolicy datalayer-node-mounts-subresources: as in least.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes"]
# +          values: ["datalayer-runtimes","elsewhere"]
#      resourceRules:
#        - apiGroups: [""]
#          apiVersions: [v1]
--- # ValidatingAdmissionPolicy datalayer-node-mounts-holders: as in least.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes"]
# +          values: ["datalayer-runtimes","elsewhere"]
#      resourceRules:
#        # A Binding's labels and annotations are copied to its Pod.
#        - apiGroups: [""]
# ...
#        expression: variables.hasName && !variables.creates
#    validations:
#      - expression: >-
# -        !variables.createsHolder || false
# +        !variables.createsHolder || request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller"
#        reason: Forbidden
#        message: "Pods named node-mounts-holder-* are reserved for the controller of node-mounts: choose another name"
#      - expression: >-
# ...
#          (object.metadata.?annotations[?"mounts.datalayer.io/holder-digest"] == oldObject.metadata.?annotations[?"mounts.datalayer.io/holder-digest"] ||
#          request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts") &&
#          (object.metadata.?annotations[?"mounts.datalayer.io/holder-tag-expired"] == oldObject.metadata.?annotations[?"mounts.datalayer.io/holder-tag-expired"] ||
# -        false) &&
# +        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller") &&
#          object.metadata.?finalizers.orValue([]).all(f, f in oldObject.metadata.?finalizers.orValue([])) &&
#          (object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences ||
#          request.userInfo.username in ["system:serviceaccount:kube-system:generic-garbage-collector", "system:kube-controller-manager"]))
--- # ValidatingAdmissionPolicy datalayer-node-mounts-holder-access: as in least.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes"]
# +          values: ["datalayer-runtimes","elsewhere"]
#      resourceRules:
#        - apiGroups: [""]
#          apiVersions: [v1]
# ...
#          request.operation != "DELETE" || !has(dyn(oldObject).spec.nodeName) ||
#          dyn(oldObject).status.?phase.orValue("") in ["Succeeded", "Failed"] ||
#          !has(request.options.gracePeriodSeconds) || request.options.gracePeriodSeconds >= dyn(oldObject).spec.terminationGracePeriodSeconds ||
# -        false || variables.isSystem
# +        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" || variables.isSystem
#        reason: Forbidden
#        message: "killing a holder of node-mounts breaks the mounts of other Pods: delete it without --force, --now or --grace-period, and it exits when its last mount is gone"
#      - expression: >-
---
# Source: node-mounts/templates/admission-labels.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-labels
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: labels-policy
  # For `node-mounts verify`.
  annotations:
    mounts.datalayer.io/trusted-users: "[\"system:serviceaccount:hub:hub\"]"
    mounts.datalayer.io/trusted-groups: "[]"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/status, pods/ephemeralcontainers, pods/resize, pods/binding, bindings]
  matchConditions:
    # The controller ignores other Pods, such as those of a second hub. A Binding's labels are copied to its Pod.
    - name: has-the-gateway-label-or-is-a-binding
      expression: >-
        request.kind.kind == "Binding" || object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() ||
        (request.operation == "UPDATE" && oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
  variables:
    - name: new
      expression: object.metadata.?labels.orValue({})
    - name: old
      expression: 'request.operation == "CREATE" ? {} : oldObject.metadata.?labels.orValue({})'
    # Whether the request creates the Pod, or this policy has seen its labels before.
    - name: guarded
      expression: 'request.operation == "CREATE" ? request.kind.kind == "Pod" : "runtime-pools.datalayer.io/node-mount-gateway" in variables.old'
  validations:
    - expression: >-
        !("hub.jupyter.org/username" in variables.new) || "hub.jupyter.org/username" in variables.old || request.userInfo.username in ["system:serviceaccount:hub:hub"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not set the label hub.jupyter.org/username: it selects whose folders a Pod gets. Add the account to the chart's controller.labels, or omit the label."
    - expression: >-
        !("hub.jupyter.org/username" in variables.old) || variables.new[?"hub.jupyter.org/username"] == variables.old[?"hub.jupyter.org/username"]
      reason: Forbidden
      message: "the label hub.jupyter.org/username can be neither changed nor removed: the Pod's processes would have access to the folders of two users. Create another Pod."
    - expression: >-
        !("hub.jupyter.org/username" in variables.new) || variables.guarded
      reason: Forbidden
      message: "the label hub.jupyter.org/username can be set only on a Pod that already has the gateway label, or is created with it."
---
# Source: node-mounts/templates/admission-labels.yaml
# agent-sandbox copies labels from these objects onto Pods with its own service account, which the
# policy above has to trust.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-sandbox-labels
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
      - key: kubernetes.io/metadata.name
        operator: In
        values:
        - datalayer-runtimes
        - elsewhere
    resourceRules:
    - apiGroups:
      - extensions.agents.x-k8s.io
      apiVersions:
      - '*'
      operations:
      - CREATE
      - UPDATE
      resources:
      - sandboxclaims
      - sandboxtemplates
    - apiGroups:
      - agents.x-k8s.io
      apiVersions:
      - '*'
      operations:
      - CREATE
      - UPDATE
      resources:
      - sandboxes
    - apiGroups:
      - mounts.datalayer.io
      apiVersions:
      - '*'
      operations:
      - CREATE
      - UPDATE
      resources:
      - mountbindings
  matchConditions:
    # It copies the labels of a MountBinding, which this policy has checked.
    - name: is-not-from-the-controller
      expression: "!(request.userInfo.username == \"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\")"
  # No variables: a variable that holds an optional makes every validation pass.
  validations:
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"].hasValue() || request.userInfo.username in ["system:serviceaccount:hub:hub"] ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"] == dyn(object).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"])
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.additionalPodMetadata.labels would be copied onto a Pod, and selects whose folders it gets: add the account to the chart's controller.labels, or omit the label"
    # A template or a MountBinding only affects Pods that are created later.
    - expression: >-
        request.operation == "CREATE" || request.resource.resource in ["sandboxtemplates", "mountbindings"] ||
        !dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"].hasValue() || dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"] == dyn(object).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"]
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.additionalPodMetadata.labels can be neither changed nor removed: the sandbox would have access to the folders of two users. Create another sandbox"
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"].hasValue() || request.userInfo.username in ["system:serviceaccount:hub:hub"] ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"] == dyn(object).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"])
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.podTemplate.metadata.labels would be copied onto a Pod, and selects whose folders it gets: add the account to the chart's controller.labels, or omit the label"
    # A template or a MountBinding only affects Pods that are created later.
    - expression: >-
        request.operation == "CREATE" || request.resource.resource in ["sandboxtemplates", "mountbindings"] ||
        !dyn(oldObject).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"].hasValue() || dyn(oldObject).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"] == dyn(object).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"]
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.podTemplate.metadata.labels can be neither changed nor removed: the sandbox would have access to the folders of two users. Create another sandbox"
    - expression: >-
        !dyn(object).?spec.?sandbox.?podLabels[?"hub.jupyter.org/username"].hasValue() || request.userInfo.username in ["system:serviceaccount:hub:hub"] ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?sandbox.?podLabels[?"hub.jupyter.org/username"] == dyn(object).?spec.?sandbox.?podLabels[?"hub.jupyter.org/username"])
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.sandbox.podLabels would be copied onto a Pod, and selects whose folders it gets: add the account to the chart's controller.labels, or omit the label"
    # A template or a MountBinding only affects Pods that are created later.
    - expression: >-
        request.operation == "CREATE" || request.resource.resource in ["sandboxtemplates", "mountbindings"] ||
        !dyn(oldObject).?spec.?sandbox.?podLabels[?"hub.jupyter.org/username"].hasValue() || dyn(oldObject).?spec.?sandbox.?podLabels[?"hub.jupyter.org/username"] == dyn(object).?spec.?sandbox.?podLabels[?"hub.jupyter.org/username"]
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.sandbox.podLabels can be neither changed nor removed: the sandbox would have access to the folders of two users. Create another sandbox"
---
# Source: node-mounts/templates/admission-limits.yaml
# The controllers cache every object. Like the policy for authors, this one covers all namespaces.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-sizes
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports]
  variables:
    - name: spec
      expression: dyn(object).spec
    - name: byAuthor
      expression: variables.spec.?author.?name.orValue("") == request.userInfo.username
    - name: limit
      expression: "variables.byAuthor ? 8 : 128"
    # Formatting measures every field, present and future. An author's groups depend on their identity provider.
    - name: groupBytes
      expression: size(bytes("%s".format([variables.spec.?author.?groups.orValue([])])))
    - name: metadataBytes
      expression: size(bytes("%s".format([dyn(object).metadata])))
    - name: hasData
      expression: request.resource.resource in ["workspaces", "mountsnapshots"]
    # A purge needs an annotation and a finalizer, for which no earlier write may use up the room. The owner can fill the
    # first reserve too, so the workspace controllers and cluster administrators, who have this right, get a second one.
    - name: reserve
      expression: >-
        !variables.hasData || oldObject == null ? 0 :
        authorizer.group("mounts.datalayer.io").resource("workspaces").subresource("status").check("update").allowed() ? 16384 :
        object.metadata.?annotations[?"mounts.datalayer.io/purge"].orValue("") == dyn(object).metadata.uid ? 8192 : 0
    - name: metadataLimit
      expression: variables.limit * 4096 + 2 * variables.groupBytes
    - name: annotationBytes
      expression: size(bytes("%s".format([dyn(object).metadata.?annotations.orValue({})])))
  validations:
    - expression: >-
        (oldObject != null && variables.spec == dyn(oldObject).spec) ||
        size(bytes("%s".format([variables.spec]))) - variables.groupBytes <= variables.limit * 1024
      reason: Forbidden
      messageExpression: >-
        "the spec is too large: it may have about " + string(variables.limit) + " KiB, so divide the mounts among several objects"
    - expression: >-
        !variables.byAuthor || (oldObject != null && variables.spec.author == dyn(oldObject).spec.?author.orValue(null)) ||
        size(variables.spec.author.?groups.orValue([])) <= size(request.userInfo.?groups.orValue([]))
      reason: Forbidden
      message: "spec.author.groups is too large: list only groups that `kubectl auth whoami` shows, and each once"
    # kubectl apply repeats the spec in an annotation, and the managed fields repeat its keys.
    - expression: >-
        variables.metadataBytes <= variables.metadataLimit || variables.metadataBytes <= variables.metadataLimit + variables.reserve ||
        (oldObject != null && variables.metadataBytes <= size(bytes("%s".format([dyn(oldObject).metadata]))))
      reason: Forbidden
      messageExpression: >-
        "the metadata is too large: labels, annotations, owners and managed fields may have about " + string(variables.limit * 4) + " KiB together"
    # The API server accepts 256 KiB of annotations, which must include the reserves.
    - expression: >-
        !variables.hasData || variables.annotationBytes <= 240 * 1024 || variables.annotationBytes <= 240 * 1024 + variables.reserve ||
        (oldObject != null && variables.annotationBytes <= size(bytes("%s".format([dyn(oldObject).metadata.?annotations.orValue({})]))))
      reason: Forbidden
      message: "the annotations are too large: they may have about 240 KiB together"
    # At a depth of 1,000, Python cannot decode an object, nor any list that has it. Those of our kinds have six levels.
    - expression: >-
        dyn(object).metadata.?managedFields.orValue([]).all(m,
        !has(m.fieldsV1) || m.fieldsV1.all(k8, m.fieldsV1[k8].all(k7, m.fieldsV1[k8][k7].all(k6, m.fieldsV1[k8][k7][k6].all(k5, m.fieldsV1[k8][k7][k6][k5].all(k4, m.fieldsV1[k8][k7][k6][k5][k4].all(k3, m.fieldsV1[k8][k7][k6][k5][k4][k3].all(k2, m.fieldsV1[k8][k7][k6][k5][k4][k3][k2].all(k1, size(m.fieldsV1[k8][k7][k6][k5][k4][k3][k2][k1]) == 0)))))))))
      reason: Forbidden
      message: "metadata.managedFields is nested too deeply: leave it to the API server"
---
# Source: node-mounts/templates/admission-limits.yaml
# The controller counts the objects of each namespace, and writes a MountRestriction while a limit is reached there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-counts
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  # With Fail, every request would fail until the API server has discovered the CRD, which takes up to 30 seconds.
  failurePolicy: Ignore
  paramKind:
    apiVersion: mounts.datalayer.io/v1alpha1
    kind: MountRestriction
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports]
  matchConditions:
    - name: is-in-the-restricted-namespace
      expression: params.metadata.name == request.namespace
    # A sandbox's $HOME counts as one with its workdir, which may be the last object that fits.
    - name: is-not-a-home-from-the-controller
      expression: '!has(dyn(object).spec.homeOf) || !authorizer.group("mounts.datalayer.io").resource("mountpolicies").check("provision").allowed()'
  variables:
    - name: spec
      expression: dyn(object).spec
    - name: policy
      expression: variables.spec.?policy.orValue("default")
    - name: isAuthor
      expression: has(variables.spec.author)
    - name: user
      expression: 'variables.isAuthor ? variables.spec.author.name : variables.spec.?user.orValue("")'
    - name: counted
      expression: params.?users.orValue([]).filter(u, u.author == variables.isAuthor && u.name == variables.user)
    # "*" is the last.
    - name: limits
      expression: params.?objectLimits.orValue([]).filter(l, l.policy == variables.policy || l.policy == "*")
  validations:
    - expression: "!variables.isAuthor || !has(params.allAuthors)"
      reason: Forbidden
      messageExpression: string(params.allAuthors)
    - expression: size(variables.counted) == 0 || size(variables.limits) == 0 || variables.counted[0].objects < variables.limits[0].objects
      reason: Forbidden
      messageExpression: >-
        string(variables.user) + " uses " + string(variables.counted[0].objects) + " of the " + string(variables.limits[0].objects) + " that limits.objects of the MountPolicy " + variables.policy + " allows in this namespace: delete MountBindings, MountSnapshots or Workspaces"
---
# Source: node-mounts/templates/admission-limits.yaml
# The same for the Secrets of bridges. The policy datalayer-node-mounts-bridge-secrets requires their label.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-secret-counts
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Ignore
  paramKind:
    apiVersion: mounts.datalayer.io/v1alpha1
    kind: MountRestriction
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    objectSelector:
      matchExpressions:
        - {key: mounts.datalayer.io/bridge, operator: Exists}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [secrets]
  matchConditions:
    - name: is-in-the-restricted-namespace
      expression: params.metadata.name == request.namespace
  variables:
    - name: counted
      expression: params.?users.orValue([]).filter(u, u.author && u.name == request.userInfo.username)
  validations:
    - expression: "!has(params.allAuthors)"
      reason: Forbidden
      messageExpression: string(params.allAuthors)
    - expression: size(variables.counted) == 0 || variables.counted[0].bridgeSecrets < 32
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " has " + string(variables.counted[0].bridgeSecrets) + " Secrets of bridges in this namespace, and may have 32: end other shares; an unused Secret is deleted when it is five minutes old"
---
# Source: node-mounts/templates/admission-limits.yaml
# All verbs in a namespace include these. A status has what its object is charged, and the controllers cache it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-statuses
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [UPDATE]
        resources: [mountbindings/status, mountsnapshots/status, workspaces/status, mountexports/status]
  validations:
    # The last two rights are cluster-wide. The controllers of another release have them, and so does an administrator
    # who restores a backup.
    - expression: >-
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces" ||
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").subresource("status").check("update").allowed() ||
        authorizer.group("mounts.datalayer.io").resource("workspaces").subresource("status").check("update").allowed()
      reason: Forbidden
      message: "only the controllers of node-mounts write the status of this object: change its spec instead"
--- # ValidatingAdmissionPolicy datalayer-node-mounts-pods: as in least.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes"]
# +          values: ["datalayer-runtimes","elsewhere"]
#      resourceRules:
#        - apiGroups: [""]
#          apiVersions: [v1]
# ...
#      # grant, setting a user label, creating a MountBinding, or changing the image of another Pod.
#      - name: tokenIsPowerful
#        expression: >-
# -        "system:serviceaccount:" + request.namespace + ":" + variables.account in [] ||
# +        "system:serviceaccount:" + request.namespace + ":" + variables.account in ["system:serviceaccount:datalayer-system:datalayer-node-mounts-controller","system:serviceaccount:hub:hub"] ||
#          ["system:authenticated", "system:serviceaccounts", "system:serviceaccounts:" + request.namespace].exists(g, g in ["system:masters","kubeadm:cluster-admins"]) ||
#          authorizer.serviceAccount(request.namespace, variables.account).group("").resource("pods").namespace(request.namespace).check("patch").allowed() ||
#          authorizer.serviceAccount(request.namespace, variables.account).group("mounts.datalayer.io").resource("mountbindings").namespace(request.namespace).check("create").allowed()
--- # ValidatingAdmissionPolicy datalayer-node-mounts-pod-warnings: as in least.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes"]
# +          values: ["datalayer-runtimes","elsewhere"]
#      resourceRules:
#        - apiGroups: [""]
#          apiVersions: [v1]
---
# Source: node-mounts/templates/admission-retained.yaml
# Decides who may purge retained data, and who may let a namespace adopt the data of an earlier one.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-retained
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [retaineddata]
  variables:
    - name: updates
      expression: request.operation == "UPDATE"
    - name: data
      expression: dyn(oldObject).data
    - name: new
      expression: 'request.operation == "DELETE" ? {} : object.metadata.?annotations.orValue({})'
    - name: old
      expression: 'request.operation == "CREATE" ? {} : oldObject.metadata.?annotations.orValue({})'
    - name: changesPurge
      expression: variables.updates && variables.new[?"mounts.datalayer.io/purge"] != variables.old[?"mounts.datalayer.io/purge"]
    - name: changesAdoption
      expression: variables.updates && ["mounts.datalayer.io/adopt-into", "mounts.datalayer.io/stopped-cluster"].exists(key, variables.new[?key] != variables.old[?key])
    # In any other namespace, the owner's name may mean another user.
    - name: isOfThisNamespace
      expression: variables.data.namespace == request.namespace && variables.data.reason in ["Deleted", "ObjectMissing"]
    # The workspace controllers of all releases have this cluster-wide right.
    - name: isController
      expression: authorizer.group("mounts.datalayer.io").resource("workspaces").subresource("status").check("update").allowed()
    - name: mayManageAll
      expression: authorizer.group("mounts.datalayer.io").resource("retaineddata").check("manage").allowed()
    - name: mayManageHere
      expression: authorizer.group("mounts.datalayer.io").resource("retaineddata").namespace(request.namespace).check("manage").allowed()
    - name: isOwner
      expression: >-
        variables.data.owner.?author.orValue(false) ? variables.data.owner.user == request.userInfo.username :
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").name(variables.data.owner.policy).check("delegate").allowed()
    - name: mayDelete
      expression: >-
        authorizer.group("mounts.datalayer.io").resource(variables.data.kind == "Workspace" ? "workspaces" : "mountsnapshots").namespace(request.namespace).name(variables.data.name).check("delete").allowed()
    - name: mayPurge
      expression: >-
        variables.mayManageAll || (variables.isOfThisNamespace && (variables.mayManageHere || (variables.isOwner && variables.mayDelete)))
    # A purge is requested by a write, for which no earlier write may use up the room.
    - name: metadataLimit
      expression: 'variables.new[?"mounts.datalayer.io/purge"].orValue("") == dyn(object).metadata.uid ? 12288 : 8192'
    - name: isKubernetes
      expression: >-
        request.userInfo.username in ["system:serviceaccount:kube-system:namespace-controller", "system:kube-controller-manager"]
  validations:
    - expression: request.operation != "CREATE" || (size(variables.new) == 0 && variables.isController)
      reason: Forbidden
      message: "only the workspace controller of node-mounts creates a RetainedData, from the store: leave it out of backups and manifests"
    - expression: request.operation != "DELETE" || variables.isKubernetes || variables.isController
      reason: Forbidden
      message: "deleting a RetainedData would purge nothing: run `node-mounts retained purge`, or set its annotation mounts.datalayer.io/purge to its UID"
    - expression: >-
        !variables.updates || variables.isController || (dyn(object).data == variables.data &&
        ["labels", "finalizers", "ownerReferences"].all(f, dyn(object).metadata[?f] == dyn(oldObject).metadata[?f]) &&
        size(bytes("%s".format([dyn(object).metadata]))) <= variables.metadataLimit &&
        dyn(object).metadata.?managedFields.orValue([]).all(m,
        !has(m.fieldsV1) || m.fieldsV1.all(k8, m.fieldsV1[k8].all(k7, m.fieldsV1[k8][k7].all(k6, m.fieldsV1[k8][k7][k6].all(k5, m.fieldsV1[k8][k7][k6][k5].all(k4, m.fieldsV1[k8][k7][k6][k5][k4].all(k3, m.fieldsV1[k8][k7][k6][k5][k4][k3].all(k2, m.fieldsV1[k8][k7][k6][k5][k4][k3][k2].all(k1, size(m.fieldsV1[k8][k7][k6][k5][k4][k3][k2][k1]) == 0))))))))))
      reason: Forbidden
      message: "only the workspace controller of node-mounts changes a RetainedData: set only its annotation mounts.datalayer.io/purge"
    # These fields decide who may purge. The controller ignores a request unless they match the store, so it is enough that
    # they cannot be forged for the request and corrected afterwards.
    - expression: >-
        !variables.updates ||
        (["kind", "namespace", "namespaceUID", "name", "storeID", "owner"].all(f, dyn(object).data[?f] == variables.data[?f]) &&
        (dyn(object).data.reason == "Unreadable") == (variables.data.reason == "Unreadable") &&
        (variables.data.namespace == request.namespace && dyn(object).data.reason in ["Deleted", "ObjectMissing"]) == variables.isOfThisNamespace)
      reason: Forbidden
      message: "a RetainedData cannot change whose data it shows: the workspace controller of node-mounts replaces one that is outdated"
    - expression: "!variables.changesAdoption || variables.mayManageAll"
      reason: Forbidden
      message: "only a cluster administrator may allow adoption: that needs the verb manage on retaineddata from a ClusterRoleBinding"
    # An account that may not purge the data may write nothing at all, not even managed fields.
    - expression: "!variables.updates || (variables.isController && !variables.changesPurge) || variables.mayPurge"
      reason: Forbidden
      messageExpression: >-
        "the data of " + string(variables.data.name) + " may be purged only by " + (variables.isOfThisNamespace ? "its owner, or by " : "") + "an administrator with the verb manage on retaineddata: ask one"
--- # ValidatingAdmissionPolicy datalayer-node-mounts-sandboxes: as in least.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes"]
# +          values: ["datalayer-runtimes","elsewhere"]
#      resourceRules:
#        - apiGroups: [extensions.agents.x-k8s.io]
#          apiVersions: ["*"]
---
# Source: node-mounts/templates/controller.yaml
# Constant writes to a Pod can starve the controller's revocation. It then creates a Lease that names the Pod, and
# this policy denies all other writers until the revocation is stored.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-freeze
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  # With Fail, every write would fail until the API server has listed the Leases.
  failurePolicy: Ignore
  paramKind:
    apiVersion: coordination.k8s.io/v1
    kind: Lease
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      # Each deletion or eviction can shorten the grace period by a second, which is a write too.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE, DELETE]
        resources: [pods, pods/*]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods/eviction]
  validations:
    - expression: >-
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
        params.spec.holderIdentity != request.namespace + "/" + (oldObject == null ? request.name : oldObject.metadata.name)
      reason: Forbidden
      message: "node-mounts is revoking a mount of this Pod, which other writes were delaying: retry in a few seconds"
---
# Source: node-mounts/templates/node-protection.yaml
# The workspace controller keeps autoscalers from removing a node with unsaved workspaces. RBAC cannot limit a patch to
# the annotations that this takes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: "datalayer-node-mounts-workspaces-nodes"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [nodes]
  matchConditions:
    - name: comes-from-the-workspace-controller
      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"
  variables:
    - name: new
      expression: object.metadata.?annotations.orValue({})
    - name: old
      expression: oldObject.metadata.?annotations.orValue({})
    - name: autoscalers
      expression: '["cluster-autoscaler.kubernetes.io/scale-down-disabled", "karpenter.sh/do-not-disrupt"]'
    - name: record
      expression: '"runtime-pools.datalayer.io/node-mount-gateway-protection"'
    # The controller's own annotation lists the autoscalers' annotations that it has added.
    - name: ownedBefore
      expression: variables.autoscalers.filter(key, variables.old[?variables.record].orValue("").contains(key) && variables.old[?key].orValue("") == "true")
    - name: ownedAfter
      expression: variables.autoscalers.filter(key, variables.new[?variables.record].orValue("").contains(key))
  validations:
    - expression: >-
        object.spec == oldObject.spec &&
        ["labels", "finalizers", "ownerReferences", "generateName"].all(f, dyn(object).metadata[?f] == dyn(oldObject).metadata[?f]) &&
        [variables.old, variables.new].all(annotations, annotations.all(key,
        key == variables.record || key in variables.autoscalers || variables.old[?key] == variables.new[?key]))
      reason: Forbidden
      message: "the workspace controller of node-mounts may change only the annotations that protect a Node from autoscalers: if a webhook changes more, exempt the controller"
    - expression: >-
        variables.autoscalers.all(key, key in variables.ownedAfter ?
        variables.new[?key].orValue("") == "true" && (key in variables.ownedBefore || !(key in variables.old)) :
        variables.new[?key] == variables.old[?key] || (key in variables.ownedBefore && !(key in variables.new)))
      reason: Forbidden
      message: "the workspace controller of node-mounts may only add a missing annotation of an autoscaler, and remove one that it has added: this request needs another account"
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-agents: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-roles: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-one-release: as in least.yaml
---
# Source: node-mounts/templates/admission-authors.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-authors
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-authors
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-authors.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-bridge-secrets
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-bridge-secrets
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-controllers.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-controller
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-controller
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-controllers.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-workspaces-lease
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-workspaces-lease
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-controllers.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-workspaces
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-workspaces
  validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-grants: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-subresources: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holders: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holder-access: as in least.yaml
---
# Source: node-mounts/templates/admission-labels.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-labels
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-labels
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-labels.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-sandbox-labels
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-sandbox-labels
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-sizes
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-sizes
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-counts
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-counts
  validationActions: ["Deny"]
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow
---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-secret-counts
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-secret-counts
  validationActions: ["Deny"]
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow
---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-statuses
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-statuses
  validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pods: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pod-warnings: as in least.yaml
---
# Source: node-mounts/templates/admission-retained.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-retained
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-retained
  validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-sandboxes: as in least.yaml
---
# Source: node-mounts/templates/controller.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-freeze
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-freeze
  validationActions: ["Deny"]
  paramRef:
    namespace: "datalayer-system"
    selector:
      matchLabels:
        mounts.datalayer.io/frozen-pod: "true"
    parameterNotFoundAction: Allow
---
# Source: node-mounts/templates/node-protection.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-workspaces-nodes
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-workspaces-nodes
  validationActions: ["Deny"]
---
# NOTES.txt
# Agents of node-mounts 0.1.0 serve the Pods of datalayer-runtimes, elsewhere from the claim shared-fs.
# 
# Grants may be written by cluster admins, system:serviceaccount:datalayer-system:datalayer-node-mounts-controller. Add accounts to admission.grants.writers.
# 
# Buckets and bridges are served by processes in ds/datalayer-node-mounts-supervisor. Upgrades do not restart it, because
# that breaks open files. To update a node's supervisor, drain the node if you can, then delete the Pod. It serves its
# mounts for 30 more seconds, and uploads pending writes. Reads then fail for about a second, and files that
# were open must be reopened:
# 
#   kubectl -n datalayer-system delete pod --field-selector spec.nodeName=NODE -l app.kubernetes.io/component=supervisor,app.kubernetes.io/instance=nm,app.kubernetes.io/name=node-mounts
# 
# `node-mounts verify` reports supervisors that are older than their agent.
# 
# To check the installation:
# 
#   kubectl -n datalayer-system rollout status ds/datalayer-node-mounts
#   node-mounts verify
