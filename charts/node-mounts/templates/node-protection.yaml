{{- include "node-mounts.resolveValues" . -}}
{{- /* The right to patch Nodes and the policy that confines it share one condition, and the policy always denies. */ -}}
{{- if and (include "node-mounts.hasWorkspaces" .) (ne .Values.controller.maxNodeProtection "0h") }}
{{- $account := include "node-mounts.workspaceController" . }}
{{- $name := print $account "-nodes" }}
{{- $record := print .Values.pods.annotationPrefix "/node-mount-gateway-protection" }}
# The workspace controller keeps autoscalers from removing a node with unsaved workspaces. RBAC cannot limit a patch to
# the annotations that this takes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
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
      expression: request.userInfo.username == {{ printf "system:serviceaccount:%s:%s" .Release.Namespace $account | toJson }}
  variables:
    - name: new
      expression: object.metadata.?annotations.orValue({})
    - name: old
      expression: oldObject.metadata.?annotations.orValue({})
    - name: autoscalers
      expression: '["cluster-autoscaler.kubernetes.io/scale-down-disabled", "karpenter.sh/do-not-disrupt"]'
    - name: record
      expression: {{ toJson $record | squote }}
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
{{ include "node-mounts.policyBinding" (dict "root" . "name" "workspaces-nodes" "actions" (list "Deny")) }}
{{- include "node-mounts.servedRole" (dict "root" . "name" $name "account" $account "clusterWide" true "rules" `
- apiGroups: [""]
  resources: [nodes]
  verbs: [patch]
`) }}
{{- if .Values.events }}
---
# Kubernetes keeps the Events of Nodes in this namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: default
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: default
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ $account | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}
