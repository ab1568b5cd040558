{{- include "node-mounts.resolveValues" . -}}
{{- /* What RBAC cannot limit. admission-grants.yaml and admission-holders.yaml do the same for Pods. */ -}}
{{- if and .Values.controller.enabled .Values.admission.agents.enabled }}
{{- $actions := .Values.admission.agents.actions }}
# Confines the controller's rights to write Secrets, Workspaces, sandboxes and claims, and to create MountPolicies.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-controller
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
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
      {{- if include "node-mounts.hasWorkspaces" . }}
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [workspaces]
      {{- end }}
      {{- if .Values.credentials }}
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [secrets]
      {{- end }}
  matchConditions:
    - name: comes-from-the-controller
      expression: {{ include "node-mounts.isController" . | quote }}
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
    {{- if include "node-mounts.hasWorkspaces" . }}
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
    {{- end }}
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
{{ include "node-mounts.policyBinding" (dict "root" . "name" "controller" "actions" $actions) }}
{{- if include "node-mounts.hasWorkspaces" . }}
{{- $name := include "node-mounts.workspaceController" . }}
---
# With other Leases, the workspace controller could freeze Pods, or keep the controller from being elected.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-lease
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}
    resourceRules:
      - apiGroups: [coordination.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [leases]
  matchConditions:
    - name: comes-from-the-workspace-controller
      expression: request.userInfo.username == {{ printf "system:serviceaccount:%s:%s" .Release.Namespace $name | toJson }}
  validations:
    - expression: object.metadata.name == {{ toJson $name }} && !object.metadata.?labels[?"mounts.datalayer.io/frozen-pod"].hasValue()
      reason: Forbidden
      message: "the workspace controller of node-mounts may write only the Lease of its own election: this request needs another account"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "workspaces-lease" "actions" $actions) }}
---
# With an owner reference, the workspace controller could have the garbage collector delete any Workspace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-workspaces
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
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
      expression: request.userInfo.username == {{ printf "system:serviceaccount:%s:%s" .Release.Namespace $name | toJson }}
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
        dyn(object).?status.?service.orValue("") == {{ printf "%s/%s" .Release.Namespace $name | toJson }}
      reason: Forbidden
      message: "the workspace controller of node-mounts may name only its own Service in a MountExport: this request needs another account"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "workspaces" "actions" $actions) }}
{{- end }}
{{- end }}
