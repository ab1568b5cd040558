# As much of kubernetes-sigs/agent-sandbox as the controller reads.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sandboxclaims.extensions.agents.x-k8s.io, annotations: {api-approved.kubernetes.io: unapproved}}
spec:
  group: extensions.agents.x-k8s.io
  names: {kind: SandboxClaim, plural: sandboxclaims}
  scope: Namespaced
  versions:
    - name: v1beta1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sandboxes.agents.x-k8s.io, annotations: {api-approved.kubernetes.io: unapproved}}
spec:
  group: agents.x-k8s.io
  names: {kind: Sandbox, plural: sandboxes}
  scope: Namespaced
  versions:
    - name: v1beta1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sandboxtemplates.extensions.agents.x-k8s.io, annotations: {api-approved.kubernetes.io: unapproved}}
spec:
  group: extensions.agents.x-k8s.io
  names: {kind: SandboxTemplate, plural: sandboxtemplates}
  scope: Namespaced
  versions:
    - name: v1beta1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sandboxwarmpools.extensions.agents.x-k8s.io, annotations: {api-approved.kubernetes.io: unapproved}}
spec:
  group: extensions.agents.x-k8s.io
  names: {kind: SandboxWarmPool, plural: sandboxwarmpools}
  scope: Namespaced
  versions:
    - name: v1beta1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
